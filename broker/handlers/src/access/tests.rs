//! Refusals name the principal, the operation and the narrowest fix.

use quire_engine::controller::image::records::Record;
use quire_engine::controller::image::{Acl, Role};
use quire_protocol::acl::{AclBinding, ResourceType};

use super::*;

fn image_with(roles: &[(&str, Role, &str)]) -> Image {
    let mut image = Image::default();
    for &(principal, operation, prefix) in roles {
        let acl = Acl { principal: principal.into(), operation, prefix: prefix.into() };
        image.apply(&Record::AclAdded(acl)).expect("an ACL applies to any image");
    }
    image
}

fn refusal(image: &Image, principal: &str, operation: Operation, resource: Resource) -> String {
    let error = check(image, Requester::without_host(principal), operation, resource)
        .expect_err("no such permission");
    assert_eq!(error.code, ErrorCode::NotAuthorized);
    error.message.into()
}

#[test]
fn refusal_names_principal_operation_and_fix() {
    let mut image = image_with(&[("billing", Role::Consume, "bill.")]);
    assert!(
        check(&image, Requester::without_host("billing"), Operation::Read, Resource::Topic("bill.eu"))
            .is_ok()
    );
    assert!(
        may_describe(&image, Requester::without_host("billing"), "bill.eu")
            && !may_describe(&image, Requester::without_host("billing"), "flights")
    );
    assert_eq!(
        refusal(&image, "billing", Operation::Write, Resource::Topic("bill.eu")),
        "\"billing\" may not produce to topic \"bill.eu\"; an administrator grants the permission with: \
         quire acl add billing produce --topic bill.eu"
    );
    assert!(check(&image, Requester::without_host("admin"), Operation::Alter, Resource::Cluster).is_ok());
    let denial = AclBinding::new("*", Operation::All, ResourceType::Topic, "bill.e").prefixed().denied();
    image.apply(&Record::AclBindingAdded(denial)).expect("an entry applies to any image");
    assert_eq!(
        refusal(&image, "billing", Operation::Read, Resource::Topic("bill.eu")),
        "\"billing\" may not consume topic \"bill.eu\"; an administrator lifts the denial with: \
         quire acl remove '*' all --prefix bill.e --deny"
    );
}

#[test]
fn refusal_never_suggests_a_permission_on_everything() {
    let message_of = |operation, resource| refusal(&Image::default(), "ops", operation, resource);
    let message = message_of(Operation::Alter, Resource::Cluster);
    assert_eq!(message, "\"ops\" may not administer the cluster; only administrators may do that");
    let message = message_of(Operation::Read, Resource::Topic("\n"));
    assert_eq!(message, "\"ops\" may not consume topic \"\\n\"; no such name exists");
    let message = message_of(Operation::Read, Resource::Group("*"));
    assert_eq!(message, "\"ops\" may not join group \"*\"; only a permission on all names covers this one");
}

/// They hold every group's offsets.
#[test]
fn only_administrators_read_internal_topics() {
    let image = image_with(&[
        ("all", Role::Consume, ""),
        ("all", Role::Manage, ""),
        ("all", Role::Join, ""),
        ("ops", Role::Administer, ""),
    ]);
    let own = quire_protocol::OFFSETS_TOPIC;
    assert!(
        check(&image, Requester::without_host("all"), Operation::Read, Resource::Topic("flights")).is_ok()
    );
    assert!(
        !may_describe(&image, Requester::without_host("all"), own)
            && may_describe(&image, Requester::without_host("ops"), own)
    );
    assert!(
        is_allowed(&image, Requester::without_host("all"), Operation::Read, Resource::Group(own)),
        "a group is no topic"
    );
    assert_eq!(
        refusal(&image, "all", Operation::Read, Resource::Topic(own)),
        "\"all\" may not consume topic \"__consumer_offsets\"; only administrators may do that"
    );
    assert!(check(&image, Requester::without_host("ops"), Operation::Read, Resource::Topic(own)).is_ok());
}

#[test]
fn suggested_acl_command_is_shell_quoted() {
    for (principal, group, what, command) in [
        ("billing", "billing", "\"billing\"", "billing member --exact-group billing"),
        ("it's", "two words", "\"two words\"", "'it'\\''s' member --exact-group 'two words'"),
        ("billing", "two\nlines", "\"two\\nlines\"", "billing member --group two"),
    ] {
        assert_eq!(
            refusal(&Image::default(), principal, Operation::Read, Resource::Group(group)),
            format!(
                "\"{principal}\" may not join group {what}; an administrator grants the permission with: \
                 quire acl add {command}"
            )
        );
    }
}
