//! Handles requests about ACLs, the certificate authority and revoked certificates.

pub mod quotas;
pub(super) mod tokens;
pub(super) mod users;

use std::sync::Arc;

use quire_protocol::acl::{AclBinding, ResourceType, Subnet};
use quire_protocol::group_name::control_character;
use quire_protocol::{is_internal_topic, limits};

use super::Refusal;
use super::image::acls::AclChange;
use super::image::records::Record;
use super::image::{Acl, Image, Role};
use super::refusal::check_count;

const PRINCIPAL_TYPE_BYTES_MAX: usize = 64;

pub(super) fn add_acl(image: &Image, acl: Acl) -> Result<Vec<Record>, Refusal> {
    check_acl(&acl)?;
    if image.acls.has_role(&acl) {
        return Ok(Vec::new());
    }
    check_count(image.acls.count() + 1, "permissions", limits::ACLS_MAX)?;
    Ok(vec![Record::AclAdded(acl)])
}

/// Validates a role on a prefix.
///
/// # Errors
/// If the principal is invalid, or the prefix could have no effect.
pub fn check_acl(acl: &Acl) -> Result<(), Refusal> {
    let refuse = |why| Err(Refusal::InvalidAcl { why });
    if acl.principal.is_empty() || acl.principal.len() > limits::PRINCIPAL_BYTES_MAX {
        return refuse("a principal has 1 to 256 bytes");
    }
    match acl.operation {
        Role::Administer if !acl.prefix.is_empty() => {
            refuse("an administrator is one of the whole cluster: leave the prefix away")
        }
        Role::Join if acl.prefix.len() > limits::GROUP_ID_BYTES_MAX => {
            refuse("no group's name is as long as this prefix")
        }
        Role::Join if control_character(&acl.prefix).is_some() => {
            refuse("no group's name has control characters, as this prefix does")
        }
        Role::Join => Ok(()),
        _ if acl.prefix.len() > limits::TOPIC_NAME_BYTES_MAX => {
            refuse("no topic's name is as long as this prefix")
        }
        // A role on an internal topic is rejected, because it would have no effect.
        _ if acl.prefix == quire_protocol::AUDIT_TOPIC => Err(Refusal::AuditNeedsName),
        _ if is_internal_topic(&acl.prefix) => {
            refuse("this topic is the brokers' own, for administrators alone")
        }
        _ => Ok(()),
    }
}

pub(super) fn remove_acl(image: &Image, acl: Acl) -> Result<Vec<Record>, Refusal> {
    if !image.acls.has_role(&acl) {
        return Err(Refusal::UnknownAcl);
    }
    Ok(vec![Record::AclRemoved(acl)])
}

/// Stores and removes entries.
pub(crate) fn change_acls(image: &Image, change: AclChange) -> Result<Vec<Record>, Refusal> {
    let AclChange { mut add, mut remove, mut remove_roles } = change;
    add.iter().try_for_each(check_acl_binding)?;
    let (wanted_entries, wanted_roles) = (remove.len(), remove_roles.len());
    remove.retain(|binding| image.acls.has_binding(binding));
    remove_roles.retain(|acl| image.acls.has_role(acl));
    let removed = remove.len() + remove_roles.len();
    // Deleting part of a role replaces it by entries for the rest. If the role was revoked meanwhile, they would grant it again.
    let is_stale = !add.is_empty() && remove_roles.len() < wanted_roles;
    if is_stale || (removed == 0 && wanted_entries + wanted_roles > 0) {
        return Err(Refusal::UnknownAcl);
    }
    add.retain(|binding| !image.acls.has_binding(binding));
    if !add.is_empty() {
        check_count(image.acls.count() + add.len() - removed, "permissions", limits::ACLS_MAX)?;
    }
    // Denials are added first and removed last, so that no state between the records allows more than the result or the start.
    let (denials, grants): (Vec<_>, Vec<_>) = add.into_iter().partition(AclBinding::is_denial);
    let mut records = Vec::from_iter(denials.into_iter().chain(grants).map(Record::AclBindingAdded));
    records.extend(remove_roles.into_iter().map(Record::AclRemoved));
    let (denials, grants): (Vec<_>, Vec<_>) = remove.into_iter().partition(AclBinding::is_denial);
    records.extend(grants.into_iter().chain(denials).map(Record::AclBindingRemoved));
    Ok(records)
}

/// Checks an entry before it is stored. Like Kafka, this accepts entries that can have no effect.
///
/// # Errors
/// If the principal or the name is too long, the name is empty or not the cluster's, or the host is invalid.
pub fn check_acl_binding(binding: &AclBinding) -> Result<(), Refusal> {
    let why = if binding.principal.len() > limits::PRINCIPAL_BYTES_MAX {
        "a principal has at most 256 bytes"
    } else if binding.principal_type.len() > PRINCIPAL_TYPE_BYTES_MAX || binding.principal_type.contains(':')
    {
        "a principal's type has at most 64 bytes, and no colon"
    } else if binding.name.is_empty() || binding.name.len() > limits::ACL_NAME_BYTES_MAX {
        "a resource's name has 1 to 255 bytes; the literal name * matches all"
    } else if binding.resource_type == ResourceType::Cluster && binding.name != AclBinding::CLUSTER_NAME {
        "the cluster's name in a permission is kafka-cluster"
    } else if binding.host.is_empty() || binding.host.len() > limits::ACL_HOST_BYTES_MAX {
        "a host has 1 to 128 bytes; the host * matches all"
    } else if binding.host.contains('/') && Subnet::parse(&binding.host).is_none() {
        "write a subnet as 10.1.0.0/16 or 2001:db8::/32"
    } else {
        return Ok(());
    };
    Err(Refusal::InvalidAcl { why })
}

pub(super) fn set_authority(image: &Image, sealed: Arc<[u8]>) -> Result<Vec<Record>, Refusal> {
    if sealed.is_empty() || sealed.len() > limits::AUTHORITY_BYTES_MAX {
        return Err(Refusal::AuthorityLength { given: sealed.len() });
    }
    if image.authority() == Some(&sealed) {
        return Ok(Vec::new());
    }
    Ok(vec![Record::AuthoritySet { sealed }])
}

pub(super) fn revoke_certificate(image: &Image, serial: Arc<[u8]>) -> Result<Vec<Record>, Refusal> {
    if serial.is_empty() || serial.len() > limits::CERTIFICATE_SERIAL_BYTES_MAX {
        return Err(Refusal::InvalidSerial);
    }
    if image.is_revoked(&serial) {
        return Ok(Vec::new());
    }
    if image.revoked.len() >= limits::REVOKED_CERTIFICATES_MAX {
        return Err(Refusal::TooMany { what: "revoked certificates", max: limits::REVOKED_CERTIFICATES_MAX });
    }
    Ok(vec![Record::CertificateRevoked { serial }])
}
