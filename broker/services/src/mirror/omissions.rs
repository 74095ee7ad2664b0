//! Names the topics that a promotion would leave behind or stale.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_engine::controller::image::{Image, Topic};
use quire_engine::mirror::reconcile::{Omission, SourceTopics};
use quire_protocol::advice::{Sentence, shell_option};
use quire_protocol::{command, sentence};
use quire_shard::error::Result;

use super::admin::not_possible;

/// An error's text has room for this many names.
const NAMED_MAX: usize = 5;

/// Returns the omissions among the selected topics. Except on a standby, a topic of the same name is the way to leave one out.
pub(super) fn find_selected(image: &Image, source: &SourceTopics) -> BTreeMap<String, Omission> {
    let prefixes = source.selected_prefixes(image);
    let is_standby = source.has_standby(image);
    let mut omissions = source.omissions(image);
    omissions.retain(|name, omission| {
        prefixes.iter().any(|prefix| name.starts_with(prefix))
            && (is_standby || matches!(omission, Omission::Missing | Omission::NotReturned))
    });
    omissions
}

/// Fails if a promotion by `prefix` would omit a selected topic. Returns warnings for the other omissions.
pub(super) fn check_promotion(
    image: &Image,
    source: &SourceTopics,
    prefix: Option<&str>,
    promoted: &[Arc<Topic>],
) -> Result<Vec<Sentence>> {
    let matches = |name: &str| prefix.is_some_and(|prefix| name.starts_with(prefix));
    let mut selected = find_selected(image, source);
    selected.retain(|name, _| matches(name));
    if let Some(why) = describe_refusal(image, source, prefix.unwrap_or_default(), &selected) {
        return Err(not_possible(why));
    }

    // Such a mirror may have been started by the same prefix, in a release that did not store it.
    let may_lack_prefix = promoted
        .iter()
        .flat_map(|topic| &topic.mirror)
        .any(|mirror| mirror.tracking.is_none() || mirror.has_returned);
    let prefixes = source.selected_prefixes(image);
    let mut others = source.omissions(image);
    others.retain(|name, _| {
        prefixes.iter().any(|prefix| name.starts_with(prefix)) || may_lack_prefix && matches(name)
    });
    let source = &source.source;
    let warnings = others.into_iter().map(|(name, omission)| match omission {
        Omission::Missing => {
            sentence!("the topic \"{name}\" of \"{source}\" was not copied, and stays at the source")
        }
        _ => omission.describe(source, &name),
    });
    Ok(warnings.collect())
}

fn describe_refusal(
    image: &Image,
    source: &SourceTopics,
    prefix: &str,
    omissions: &BTreeMap<String, Omission>,
) -> Option<Sentence> {
    let (first, omission) = omissions.first_key_value()?;
    let mut flag = if prefix.is_empty() { "--all".to_owned() } else { shell_option("--prefix", prefix) };
    // Without the flag, the advised command would also start to follow the source's deletions.
    if !source.has_standby(image) {
        flag += " --no-follow";
    }

    let source = &*source.source;
    let mut why = match omission {
        Omission::Missing => sentence!(
            "\"{source}\" has the topic \"{first}\", which this cluster lacks. To copy it: {}",
            command!("mirror start {}", source).flags(&flag)
        ),
        _ => omission.describe(source, first),
    };

    let others = Vec::from_iter(omissions.keys().skip(1).take(NAMED_MAX).map(String::as_str));
    if !others.is_empty() {
        why = sentence!("{why}. Also missing or stale: {}", others.join(", "));
    }
    if let more @ 1.. = omissions.len() - 1 - others.len() {
        why = sentence!("{why} and {more} more");
    }
    Some(sentence!("{why}. To leave topics out, promote the others by name"))
}
