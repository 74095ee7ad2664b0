//! Says in advance which clients a change would cut off, and to whom it would open records. A preview changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use quire_engine::controller::Image;
use quire_engine::controller::image::acls::{Acl, AclPreview, Entry, Loss, OpenedTopics, RemainingAccess};
use quire_protocol::acl::{AclBinding, PatternType, ResourceType};
use quire_protocol::advice::Sentence;
use quire_protocol::{CollectBTree, ErrorCode, command, is_internal_topic, limits, sentence};
use quire_shard::error::{RequestError, Result};

use super::PrincipalState;
use super::connections::{ClusterConnections, Connections, CredentialKind};
use crate::access::{self, Operation, Requester, Resource};
use crate::caller::Caller;
use crate::join;

const NAMES_SHOWN: usize = 5;
const SENTENCES_MAX: usize = 50;
/// Each copy is compared with all permissions.
const COPIES_MAX: usize = 16;
/// The most permission checks of one preview, which take about a second.
const CHECKS_MAX: usize = 5_000_000;

/// The changes to look at. The flag of a permission says whether it is added.
#[derive(Default)]
pub struct PlannedChanges {
    pub roles: Vec<(Acl, bool)>,
    pub bindings: Vec<(AclBinding, bool)>,
    pub users: Vec<(String, UserAction)>,
    /// The topics whose records get another name, each with that name.
    pub copies: Vec<(String, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UserAction {
    Create,
    /// A new profile or password, which ends no login.
    AddCredential,
    /// Ends the current password and the old one.
    ReplacePassword,
    EndOldPassword,
    Revoke,
    Delete,
}

/// The effects of the changes, as sentences.
#[derive(Default)]
pub struct Preview {
    /// The effects that the user should confirm.
    pub warnings: Vec<Sentence>,
    /// The topics that the changes open without naming them, which the user should confirm too.
    pub openings: Vec<Sentence>,
    pub notes: Vec<Sentence>,
    pub remaining: Vec<RemainingGrant>,
}

/// A grant that still allows something that a removed grant has allowed.
pub struct RemainingGrant {
    pub sentence: Sentence,
    /// `None` for the built-in administrator.
    pub entry: Option<Entry>,
    pub is_whole: bool,
}

struct Previewer<'a> {
    caller: &'a Caller,
    image: &'a Image,
    /// The open connections, by principal.
    connections: BTreeMap<&'a str, Vec<&'a Connections>>,
    preview: Preview,
}

pub async fn preview(caller: &Caller, changes: PlannedChanges) -> Result<Preview> {
    authorize(caller, &changes)?;
    let narrows = changes.roles.iter().any(|(_, is_added)| !is_added)
        || changes.bindings.iter().any(|(entry, is_added)| entry.is_denial() == *is_added);
    let connections = match (narrows, &changes.users[..]) {
        (false, []) => ClusterConnections::default(),
        (false, [(name, _)]) => ClusterConnections::collect(&caller.context, Some(name)).await,
        _ => ClusterConnections::collect(&caller.context, None).await,
    };

    let image = caller.image();
    let mut previewer =
        Previewer { caller, image: &image, connections: BTreeMap::new(), preview: Preview::default() };
    for row in &connections.rows {
        previewer.connections.entry(&row.principal).or_default().push(row);
    }
    for (name, action) in &changes.users {
        previewer.check_user(name, *action);
    }
    previewer.check_cost(&changes)?;
    previewer.check_permissions(&changes);
    for (from, to) in &changes.copies {
        previewer.check_copy(from, to);
    }

    let mut preview = previewer.preview;
    for sentences in [&mut preview.warnings, &mut preview.openings, &mut preview.notes] {
        let more = sentences.len().saturating_sub(SENTENCES_MAX);
        sentences.truncate(SENTENCES_MAX);
        sentences.extend((more > 0).then(|| sentence!("and {more} more such effects")));
    }
    preview.remaining.sort_by_key(|grant| !grant.is_whole);
    preview.remaining.truncate(SENTENCES_MAX);
    if !connections.unreported.is_empty() {
        let brokers = list_names(connections.unreported.iter());
        preview.notes.push(sentence!(
            "more clients may be affected, because not all connections are known of these brokers: {brokers}"
        ));
    }
    Ok(preview)
}

/// The audit log gets no refusal from here, because the change itself follows.
fn authorize(caller: &Caller, changes: &PlannedChanges) -> Result<()> {
    let PlannedChanges { roles, bindings, users, copies } = changes;
    let count = roles.len() + bindings.len() + users.len();
    let mut names = users.iter().map(|(name, _)| name).chain(copies.iter().flat_map(|(from, to)| [from, to]));
    if count > limits::ACCESS_ITEMS_AT_ONCE
        || copies.len() > COPIES_MAX
        || names.any(|name| name.len() > limits::PRINCIPAL_BYTES_MAX)
    {
        return Err(RequestError::new(
            ErrorCode::LimitExceeded,
            "a preview cannot have so many changes, or such long names",
        ));
    }

    let image = caller.image();
    let is_allowed =
        |operation, resource: Resource| access::is_allowed(&image, caller.requester(), operation, resource);
    let may_copy = |(from, to): &(String, String)| {
        is_allowed(Operation::Read, Resource::Topic(from))
            && [Operation::Create, Operation::Write]
                .into_iter()
                .any(|operation| is_allowed(operation, Resource::Topic(to)))
    };
    if is_allowed(Operation::Describe, Resource::Cluster) || (count == 0 && copies.iter().all(may_copy)) {
        return Ok(());
    }
    Err(RequestError::new(
        ErrorCode::NotAuthorized,
        format!("{:?} may not look at the cluster's users and permissions", caller.principal),
    ))
}

impl Previewer<'_> {
    fn check_user(&mut self, name: &str, action: UserAction) {
        use CredentialKind::{OldPassword, OutsideCertificate, Password, Token};

        let user = self.image.logins().user(name);
        let exists = name == Acl::ADMINISTRATOR || user.is_some();
        match action {
            UserAction::Create if user.is_some_and(|user| !user.is_reserved) => {}
            UserAction::Create => {
                self.warn_of_connections(
                    name,
                    &[OutsideCertificate],
                    "outside certificates cannot have the name of a user",
                );
                self.warn_of_connections(name, &[Token], "their clients must log in again");
                let grants = self.image.acls().plan_removal_of_grants(name).count();
                if grants > 0 && user.is_none() {
                    let list = command!("acl list --principal {}", name);
                    self.preview.notes.push(sentence!(
                        "the new user gets the permissions that already have the name {name:?}: {list}"
                    ));
                    // The service that has these permissions need not be connected now.
                    if self.caller.context.settings.tls.external.client_authorities.is_some() {
                        self.preview.warnings.push(sentence!(
                            "outside certificates with the name {name:?} are refused once a user has that name; \
                             a service with such a certificate needs only permissions, and no user"
                        ));
                    }
                }
            }
            UserAction::AddCredential | UserAction::ReplacePassword | UserAction::EndOldPassword => {
                if user.is_some_and(|user| user.is_revoked()) && name != Acl::ADMINISTRATOR {
                    self.preview.warnings.push(sentence!(
                        "{name:?} is revoked, and can log in again after this change, with its permissions"
                    ));
                }
                if action == UserAction::ReplacePassword {
                    self.warn_of_connections(
                        name,
                        &[Password],
                        "to let their clients change over first, add --keep-old-password 1h",
                    );
                }
                if action != UserAction::AddCredential {
                    self.warn_of_connections(name, &[OldPassword], "their clients have not changed over yet");
                }
            }
            UserAction::Revoke => self.check_lock_out(name, action),
            UserAction::Delete if exists && name != Acl::ADMINISTRATOR => self.check_lock_out(name, action),
            UserAction::Delete => {}
        }
    }

    fn warn_of_connections(&mut self, name: &str, kinds: &[CredentialKind], reason: &str) {
        let rows = self.connections.get(name).into_iter().flatten().copied();
        let ended = Vec::from_iter(rows.filter(|row| kinds.contains(&row.credential)));
        if let Some(first) = ended.first() {
            let connections = describe_connections(&ended);
            let kind = first.credential.name();
            self.preview
                .warnings
                .push(sentence!("{name:?} loses {connections} (logged in by {kind}); {reason}"));
        }
    }

    fn check_lock_out(&mut self, name: &str, action: UserAction) {
        let PrincipalState { user, join_tokens, dead_letter_groups } = PrincipalState::of(self.image, name);
        let Preview { warnings, notes, .. } = &mut self.preview;
        if let Some(rows) = self.connections.get(name) {
            warnings.push(sentence!("{name:?} loses {}", describe_connections(rows)));
        }
        let unused = Vec::from_iter(
            join_tokens.iter().filter(|listed| listed.token.redeemed.is_none()).map(|listed| &listed.id),
        );
        if !unused.is_empty() {
            warnings.push(sentence!(
                "the unused join tokens of {name:?} end: {}",
                list_names(unused.into_iter())
            ));
        }
        // A deletion also removes the permissions, so its effect on dead letters is found with theirs.
        if action == UserAction::Revoke && !dead_letter_groups.is_empty() {
            let groups = list_names(dead_letter_groups.iter().map(|group| format!("{group:?}")));
            notes.push(sentence!(
                "the dead letters that {name:?} set up keep their copies of records while it has its permissions: {groups}"
            ));
        }

        let is_administrator = self.image.acls().is_named_administrator(Requester::without_host(name));
        if is_administrator {
            let audit = command!("audit --user {} --action user", name);
            notes.push(sentence!(
                "{name:?} is an administrator; the profiles and passwords that it made for other users stay valid: {audit}"
            ));
        }
        if is_administrator
            && join::unexpired_tokens(self.image)
                .any(|it| it.token.issuer.is_none() && it.token.redeemed.is_none())
        {
            warnings.push(sentence!(
                "join tokens whose issuer is unknown stay valid: {}",
                command!("cluster token --list")
            ));
        }

        let settings = &self.caller.context.settings;
        if action == UserAction::Delete
            && (settings.oauth.is_some() || settings.tls.external.client_authorities.is_some())
        {
            let sentence = sentence!(
                "a token or an outside certificate with the name {name:?} can then log in, with the permissions of *; to refuse it: {}",
                command!("user revoke {} --unknown", name)
            );
            let lifts_revocation = user.is_some_and(|user| user.is_revoked());
            if lifts_revocation { warnings } else { notes }.push(sentence);
        }
    }

    /// An entry is checked for each topic and each grant of `*` that it may cover. An entry of `*` is also checked for each principal
    /// that is in use, or for each grant if it is a lifted denial.
    fn check_cost(&self, changes: &PlannedChanges) -> Result<()> {
        let topics = self.image.topics().count().max(1);
        let acls = self.image.acls();
        let everyone = Some(AclBinding::WILDCARD);
        let shared_entries =
            acls.roles_from(everyone, None).count() + acls.bindings_from(everyone, None).count();
        let principals = 1 + self.connections.len() + self.image.configured_groups().count();
        let cost = |principal: &str, is_one_name: bool| {
            let names = shared_entries + if is_one_name { 1 } else { topics };
            names * if principal == AclBinding::WILDCARD { principals } else { 1 }
        };
        let roles = changes.roles.iter().map(|(role, _)| cost(&role.principal, false));
        let bindings = changes.bindings.iter().map(|(entry, is_added)| {
            let is_one_name = entry.pattern_type == PatternType::Literal && !entry.is_wildcard();
            let lifts_denial_of_all =
                entry.is_denial() && !is_added && entry.principal == AclBinding::WILDCARD;
            cost(&entry.principal, is_one_name) + if lifts_denial_of_all { acls.count() } else { 0 }
        });

        if roles.chain(bindings).sum::<usize>() > CHECKS_MAX {
            return Err(RequestError::new(
                ErrorCode::LimitExceeded,
                "the changes cover too many topics and principals for a preview",
            ));
        }
        Ok(())
    }

    fn check_permissions(&mut self, changes: &PlannedChanges) {
        let image = self.image;
        let mut acls = AclPreview::new(image.acls());
        changes.roles.iter().for_each(|(role, is_added)| acls.set_role(role, *is_added));
        changes.bindings.iter().for_each(|(entry, is_added)| acls.set_binding(entry, *is_added));
        let deleted = changes
            .users
            .iter()
            .filter(|(_, action)| *action == UserAction::Delete)
            .map(|(name, _)| name.as_str());
        let deleted = deleted.filter(|name| image.logins().user(name).is_some()).collect_set();
        for name in &deleted {
            let grants = image.acls().plan_removal_of_grants(name);
            grants.remove_roles.iter().for_each(|role| acls.set_role(role, false));
            grants.remove.iter().for_each(|entry| acls.set_binding(entry, false));
        }

        // An administrator could grant itself the permission to see every name.
        let requester = self.caller.requester();
        let sees_all = access::is_allowed(image, requester, Operation::Alter, Resource::Cluster);
        let topics = image.topics().map(|topic| &*topic.name).filter(|name| !is_internal_topic(name));
        let topics =
            topics.filter(|name| sees_all || access::may_describe(image, requester, name)).collect_set();

        let changes_hosts = changes.bindings.iter().any(|(entry, _)| entry.has_host());
        for (principal, rows) in
            self.connections.iter().filter(|(principal, _)| !deleted.contains(*principal))
        {
            let mut by_host = BTreeMap::new();
            for row in rows {
                let host = (changes_hosts || image.acls().depends_on_host(principal)).then_some(row.host);
                by_host.entry(host).or_insert_with(Vec::new).push(*row);
            }
            let mut losses = BTreeSet::new();
            let mut affected = Vec::new();
            for (host, rows) in by_host {
                let lost = acls.losses(Requester { principal, host }, &topics);
                if !lost.is_empty() {
                    affected.extend(rows);
                }
                losses.extend(lost);
            }
            if !losses.is_empty() {
                let connections = describe_connections(&affected);
                let losses = describe_losses(&losses);
                self.preview
                    .warnings
                    .push(sentence!("{principal:?} has {connections}, and can then no longer {losses}"));
            }
        }
        self.check_dead_letters(&acls, &topics);

        let roles = changes.roles.iter().map(|(role, _)| role.principal.as_str());
        let changed =
            roles.chain(changes.bindings.iter().map(|(entry, _)| entry.principal.as_str())).collect_set();
        for principal in changed.difference(&deleted) {
            let remaining = acls.remaining_access(principal);
            self.preview
                .remaining
                .extend(remaining.iter().map(|access| describe_remaining(principal, access)));
        }

        let OpenedTopics { evident, unnamed } = acls.opened_topics(&topics);
        for (opened, sentences) in [(evident, &mut self.preview.notes), (unnamed, &mut self.preview.openings)]
        {
            for (principal, names) in opened {
                let (who, names) = (describe_principal(principal), list_names(names.iter()));
                sentences.push(sentence!("{who} can then read these existing topics: {names}"));
            }
        }
        // The role `administer` needs no note, because its name says what it does.
        if changes.bindings.iter().any(|(entry, _)| entry.resource_type == ResourceType::Cluster) {
            for principal in acls.new_administrators() {
                let who = describe_principal(principal);
                self.preview
                    .notes
                    .push(sentence!("{who} is then an administrator, and can grant itself every permission"));
            }
        }
    }

    /// Brokers copy records into a group's dead letters only while the user who set those up may read them.
    fn check_dead_letters(&mut self, acls: &AclPreview, topics: &BTreeSet<&str>) {
        for (group, _) in self.image.configured_groups() {
            let Some(requester) = self.image.copy_requester(group) else { continue };
            let mut losses = acls.losses(requester, topics);
            losses.retain(|loss| {
                (loss.operation, loss.resource_type) == (Operation::Read, ResourceType::Topic)
            });
            if !losses.is_empty() {
                self.preview.warnings.push(sentence!(
                    "the dead letters of group {group:?} then lack the keys and values of records from {}, because {:?} set them up; \
                     to keep those, let a user who may read the group's topics run: {}",
                    list_names(losses.iter().map(|loss| loss.name)),
                    requester.principal,
                    command!("group config {} --set errors.deadletterqueue.copy.record.enable=true", group)
                ));
            }
        }
    }

    /// Dead letters have the records of their origins, and only the destination's own list of origins protects those.
    fn check_copy(&mut self, from: &str, to: &str) {
        let image = self.image;
        let origins_of = |name: &str| {
            image.topic_named(name).into_iter().flat_map(|topic| topic.letter_origins()).collect_set()
        };
        self.check_new_readers(from, to);
        for origin in origins_of(from).difference(&origins_of(to)) {
            self.check_new_readers(origin, to);
        }
    }

    fn check_new_readers(&mut self, from: &str, to: &str) {
        let gains = self.image.acls().gains_by_new_name(from, to);
        let readers = gains
            .iter()
            .filter(|gain| gain.operation == Operation::Read)
            .map(|gain| gain.principal.as_str())
            .collect_set();
        if readers.is_empty() {
            return;
        }
        let opening = format!(
            "under the name {to:?}, the records of {from:?} are open to clients that may not read them now"
        );
        if !access::is_allowed(self.image, self.caller.requester(), Operation::Describe, Resource::Cluster) {
            return self
                .preview
                .warnings
                .push(sentence!("{opening}; an administrator's --dry-run names those clients"));
        }
        let denial = command!("acl add {} read --topic {} --deny", "USER", to);
        self.preview.warnings.push(sentence!("{opening}; to keep a client out, first run: {denial}"));
        for principal in readers {
            self.preview
                .warnings
                .push(sentence!("{} gains access to the records of {from:?}", describe_principal(principal)));
        }
    }
}

fn describe_principal(principal: &str) -> String {
    if principal == AclBinding::WILDCARD { "every client".to_owned() } else { format!("{principal:?}") }
}

fn describe_connections(rows: &[&Connections]) -> String {
    let count: u64 = rows.iter().map(|row| row.count).sum();
    let hosts = rows.iter().map(|row| row.host).collect_set();
    format!(
        "{count} open connection{} from {}",
        if count == 1 { "" } else { "s" },
        list_names(hosts.into_iter())
    )
}

/// Returns the words that follow "can no longer".
fn describe_losses(losses: &BTreeSet<Loss>) -> String {
    let mut by_verb = BTreeMap::<_, Vec<_>>::new();
    for &Loss { operation, resource_type, name, is_prefix, is_partial } in losses {
        let shown = describe_resources(resource_type, name, is_prefix);
        let shown =
            if is_partial { format!("{shown} (except where it has a narrower permission)") } else { shown };
        by_verb.entry(verb_for(operation, resource_type)).or_default().push(shown);
    }
    let parts =
        by_verb.into_iter().map(|(verb, resources)| format!("{verb} {}", list_names(resources.into_iter())));
    let mut words = Vec::from_iter(parts).join(", or ");

    if losses
        .iter()
        .any(|loss| loss.operation == Operation::Describe && loss.resource_type != ResourceType::Cluster)
    {
        words += "; running producers and consumers may continue, but fail at their next start";
    }
    if losses
        .iter()
        .any(|loss| loss.operation == Operation::Alter && loss.resource_type == ResourceType::Group)
    {
        words += "; a consumer that assigns its own partitions can then no longer commit";
    }
    words
}

fn describe_remaining(principal: &str, remaining: &RemainingAccess) -> RemainingGrant {
    let &RemainingAccess { grant, operation, resource_type, name, is_prefix, is_whole } = remaining;
    let (who, verb) = (describe_principal(principal), verb_for(operation, resource_type));
    let what = describe_resources(resource_type, name, is_prefix);
    let sentence = match grant {
        None => sentence!("{who} can still {verb} {what}, because it is the built-in administrator"),
        Some(entry) => {
            let granted = entry.binding();
            let is_prefix = granted.is_wildcard() || granted.pattern_type == PatternType::Prefixed;
            let name = if granted.is_wildcard() { "" } else { &granted.name };
            sentence!(
                "{who} can still {verb} {what}, because {} has a permission on {}; to remove that permission: {}",
                describe_principal(&granted.principal),
                describe_resources(granted.resource_type, name, is_prefix),
                command!("acl remove").flags(&access::arguments_of(entry))
            )
        }
    };
    RemainingGrant { sentence, entry: grant.cloned(), is_whole }
}

/// An empty prefix stands for all names.
fn describe_resources(resource_type: ResourceType, name: &str, is_prefix: bool) -> String {
    let kind = resource_type.name();
    match (resource_type, name, is_prefix) {
        (ResourceType::Cluster, ..) => "the cluster".to_owned(),
        (_, "", true) => format!("every {kind}"),
        (_, _, true) => format!("the {kind}s that begin with {name:?}"),
        _ => format!("{kind} {name:?}"),
    }
}

fn verb_for(operation: Operation, resource_type: ResourceType) -> &'static str {
    let resource = match resource_type {
        ResourceType::Cluster => Resource::Cluster,
        ResourceType::Group => Resource::Group(""),
        _ => Resource::Topic(""),
    };
    access::verb_of(operation, resource)
}

fn list_names(names: impl ExactSizeIterator<Item = impl Display>) -> String {
    let more = names.len().saturating_sub(NAMES_SHOWN);
    let shown = Vec::from_iter(names.take(NAMES_SHOWN).map(|name| name.to_string())).join(", ");
    if more > 0 { format!("{shown} and {more} more") } else { shown }
}
