//! The subjects of certificates as text, in the form of RFC 2253 in which Kafka's permissions and mapping rules have them.

use quire_base::hex::hex;
use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::prelude::{AttributeTypeAndValue, X509Name};

/// The attribute types that RFC 2253 names. Java writes every other one as a number, with its value in hexadecimal.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// Writes a name as Java does: its last attribute first, and without spaces after the commas.
pub(super) fn format_subject(name: &X509Name<'_>) -> String {
    let parts = name.iter().map(|part| Vec::from_iter(part.iter().map(format_attribute)).join("+"));
    let mut parts = Vec::from_iter(parts);
    parts.reverse();
    parts.join(",")
}

/// Returns the most specific common name of a subject: `ann` for `CN=ann,CN=Users,DC=corp`.
pub fn common_name_of(subject: &str) -> Option<String> {
    let attributes = split_attributes(subject);
    let mut names = attributes.iter().filter_map(|attribute| attribute.strip_prefix("CN="));
    // Many recipes for OpenSSL give the attributes in the opposite order, so that the wide ones come before the names here.
    let mut before_names = attributes.iter().take_while(|attribute| !attribute.starts_with("CN="));
    let is_reversed =
        before_names.any(|attribute| ["DC=", "C=", "O="].iter().any(|wide| attribute.starts_with(wide)));
    let name = if is_reversed { names.next_back() } else { names.next() }?;
    // A leading `#` marks a value that is not text.
    (!name.starts_with('#')).then(|| unescape(name))
}

/// Whether a principal of Kafka is a whole subject.
pub fn is_subject(principal: &str) -> bool {
    let is_type = |name: &str| {
        KEYWORDS.iter().any(|(_, keyword)| *keyword == name) || name.starts_with(|c: char| c.is_ascii_digit())
    };
    split_attributes(principal)
        .iter()
        .all(|attribute| attribute.split_once('=').is_some_and(|(name, _)| is_type(name)))
}

fn format_attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let number = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == number).map(|(_, keyword)| *keyword);
    match keyword.zip(decode_text(attribute)) {
        Some((keyword, text)) => format!("{keyword}={}", escape(&text)),
        None => {
            let value = attribute.attr_value().to_der_vec().unwrap_or_default();
            format!("{}=#{}", keyword.unwrap_or(&number), hex(&value))
        }
    }
}

fn decode_text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = attribute.attr_value().data;
    match attribute.attr_value().tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::GeneralString => {
            String::from_utf8(bytes.to_vec()).ok()
        }
        // Older authorities use this type for Latin-1.
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        // Windows uses this type for names that are not ASCII.
        Tag::BmpString => {
            let (pairs, _) = bytes.as_chunks();
            String::from_utf16(&Vec::from_iter(pairs.iter().copied().map(u16::from_be_bytes))).ok()
        }
        _ => None,
    }
}

fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (at, character) in text.char_indices() {
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&at) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

fn unescape(value: &str) -> String {
    let mut characters = value.chars();
    std::iter::from_fn(|| match characters.next()? {
        '\\' => characters.next(),
        other => Some(other),
    })
    .collect()
}

/// Returns at least one item. Escaped and quoted separators belong to their value.
fn split_attributes(subject: &str) -> Vec<&str> {
    let mut is_escaped = false;
    let mut is_quoted = false;
    let is_separator = |character| {
        let is_plain = !std::mem::take(&mut is_escaped);
        is_escaped = is_plain && character == '\\';
        is_quoted ^= is_plain && character == '"';
        is_plain && !is_quoted && matches!(character, ',' | '+')
    };
    subject.split(is_separator).map(str::trim_start).collect()
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::super::parsed::CertificateInfo;
    use super::*;

    #[test]
    fn the_most_specific_common_name_is_found_in_either_order() {
        for subject in [
            "CN=ann,CN=Users,DC=corp",
            "DC=corp,CN=Users,CN=ann",
            "1.2.840.113549.1.9.1=#160161,DC=corp,CN=Users,CN=ann",
            "1.2.840.113549.1.9.1=#160161,CN=ann,CN=Users",
            "O=shop\\, inc, CN=ann",
            "O=shop\\\\,CN=ann",
            "UID=7+CN=ann,O=shop",
        ] {
            assert_eq!(common_name_of(subject).as_deref(), Some("ann"), "{subject}");
            assert!(is_subject(subject), "{subject}");
        }
        assert_eq!(common_name_of("CN=Lee\\, Ann,O=shop").as_deref(), Some("Lee, Ann"));
        for subject in ["", "ann", "O=a\\,CN=b", "O=\"a,CN=b,c\"", "CN=#0201"] {
            assert_eq!(common_name_of(subject), None, "{subject}");
        }
        assert!(!is_subject("ann") && !is_subject("") && !is_subject("spiffe://shop/a=b"));
    }

    #[test]
    fn a_subject_is_written_as_in_java() {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, " Shop, Inc. ");
        params
            .distinguished_name
            .push(DnType::CommonName, DnValue::BmpString("Jörg".try_into().expect("in the plane")));
        let email = DnValue::Ia5String("a@b".try_into().expect("ASCII"));
        params.distinguished_name.push(DnType::CustomDnType(vec![1, 2, 840, 113549, 1, 9, 1]), email);
        let certificate = params.self_signed(&KeyPair::generate().expect("a key")).expect("signed");

        let parsed = CertificateInfo::from_der(certificate.der()).expect("just made");
        assert_eq!(parsed.subject, "1.2.840.113549.1.9.1=#1603614062,CN=Jörg,O=\\ Shop\\, Inc.\\ ");
        assert_eq!(parsed.common_name.as_deref(), Some("Jörg"));
    }
}
