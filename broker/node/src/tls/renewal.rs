//! Decides when certificates are renewed and the certificate authority is rotated.

use std::time::Duration;

use quire_engine::controller::image::logins::Rotation;
use quire_protocol::Timestamp;

use super::authority::{self, AUTHORITY_LIFETIME, LEAF_LIFETIME, PublicKey, RENEWAL_GRACE, Subject};
use super::certificates::Identity;
use super::signer::{SealedAuthority, SignError, Signer};

/// How long the old authority stays trusted after a switch. Brokers replace their certificates at once; this
/// covers one that died just then and is not fenced yet.
const OLD_AUTHORITY_GRACE: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Begin,
    Switch,
    End,
}

/// Returns the automatic rotation step that is due. The switch waits until no certificate of the old
/// authority can still be renewed, so that it locks out no client.
pub fn step_due(expires_at: Timestamp, rotation: Option<&Rotation>, now: Timestamp) -> Option<Step> {
    let ms = |time: Duration| time.as_millis() as i64;
    let (step, due_at) = match rotation {
        None => (Step::Begin, expires_at.0 - ms(AUTHORITY_LIFETIME / 2)),
        // The clock was ahead when the cluster switched to the new certificate authority.
        Some(rotation) if rotation.is_switched && rotation.since.0 > now.0 + ms(OLD_AUTHORITY_GRACE) => {
            (Step::End, now.0)
        }
        Some(rotation) if rotation.is_switched => (Step::End, rotation.since.0 + ms(OLD_AUTHORITY_GRACE)),
        Some(rotation) => (Step::Switch, rotation.since.0 + ms(LEAF_LIFETIME + RENEWAL_GRACE)),
    };
    (now.0 >= due_at).then_some(step)
}

/// Returns whether a certificate must be renewed, and logs the reason.
pub fn is_due(identity: &Identity, subject: &Subject, authority: &str) -> bool {
    let why = subject.reissue_reason(&identity.certificate_pem, &identity.key_pem, authority);
    why.inspect(|why| tracing::debug!(principal = subject.principal, why, "a certificate is due")).is_some()
}

/// Creates a key and returns it with its signed certificate; blocks the calling thread.
pub fn new_identity(signer: &Signer, by: &SealedAuthority, subject: &Subject) -> Result<Identity, SignError> {
    let key = authority::new_key()?;
    let certificate_pem = signer.sign(by, subject, &PublicKey::of(&key))?;
    Ok(Identity { certificate_pem, key_pem: key.serialize_pem() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switch_time_in_the_future_does_not_delay_the_rotation() {
        let switched = Rotation { other: [].into(), is_switched: true, since: Timestamp(1_000_000) };
        let due =
            [0, 999_000, 1_300_000].map(|now| step_due(Timestamp(i64::MAX), Some(&switched), Timestamp(now)));
        assert_eq!(due, [Some(Step::End), None, Some(Step::End)]);
    }

    #[test]
    fn rotation_replaces_authorities_long_before_expiry() {
        let day = |day: i64| Timestamp(day * 86_400_000);
        let (mut made, mut next_made, mut rotation, mut steps) = (0, 0, None, Vec::new());
        for today in 0..20 * 365 {
            assert!(made + 3650 - today > 2 * 365, "day {today}");
            let Some(step) = step_due(day(made + 3650), rotation.as_ref(), day(today)) else { continue };
            match step {
                Step::Begin => next_made = today,
                Step::Switch => made = next_made,
                Step::End => {}
            }
            let is_switched = step == Step::Switch;
            rotation =
                (step != Step::End).then(|| Rotation { other: [].into(), is_switched, since: day(today) });
            steps.push((today, step));
        }
        assert_eq!(
            steps[..4],
            [(1825, Step::Begin), (2555, Step::Switch), (2556, Step::End), (3650, Step::Begin)]
        );
    }
}
