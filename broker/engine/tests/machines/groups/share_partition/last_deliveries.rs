//! A job that crashes its worker must not share its last delivery with that of another partition.

use std::time::Duration;

use quire_engine::Time;
use quire_engine::share::{Claim, LastDeliveries};

use crate::groups::rig::{GROUP, partition};

const LOCK: Duration = Duration::from_secs(30);

fn claim(member: &str, index: u32, number: u64) -> Claim {
    Claim { group: GROUP.into(), member: member.into(), partition: partition("a", index), number }
}

#[test]
fn a_member_has_one_claim_until_its_release_or_expiry() {
    let (mut claims, now) = (LastDeliveries::default(), Time::ZERO);
    assert!(claims.claim(now, claim("a", 0, 1), LOCK));
    assert!(!claims.claim(now, claim("a", 1, 2), LOCK));
    assert!(claims.claim(now, claim("b", 1, 3), LOCK));

    assert!(claims.claim(now, claim("a", 0, 4), LOCK));
    claims.release(&claim("a", 0, 1));
    assert!(!claims.claim(now, claim("a", 1, 5), LOCK), "a late release leaves the next claim");

    claims.release(&claim("a", 0, 4));
    assert!(claims.claim(now, claim("a", 1, 6), LOCK));
    assert!(claims.claim(now + LOCK, claim("a", 0, 7), LOCK));
}
