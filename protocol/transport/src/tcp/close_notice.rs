//! The code and the reason with which a broker closes a connection, as headers of a response. Flow control does not delay headers.

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Response};
use quinn::{ApplicationClose, VarInt};

const CODE_HEADER: &str = "quire-close-code";
const REASON_HEADER: &str = "quire-close-reason";
/// Longer reasons are cut, as QUIC cuts them to fit a packet.
const REASON_BYTES_MAX: usize = 1024;

pub(super) fn new(code: VarInt, reason: &[u8]) -> ApplicationClose {
    let reason = reason.iter().take(REASON_BYTES_MAX);
    // A header cannot hold control characters.
    let reason = reason.map(|byte| if byte.is_ascii_control() { b' ' } else { *byte }).collect();
    ApplicationClose { error_code: code, reason }
}

pub(super) fn encode(notice: &ApplicationClose) -> Response<()> {
    let mut response = Response::new(());
    response.headers_mut().insert(CODE_HEADER, notice.error_code.into_inner().into());
    if let Ok(reason) = HeaderValue::from_bytes(notice.reason.trim_ascii()) {
        response.headers_mut().insert(REASON_HEADER, reason);
    }
    response
}

pub(super) fn decode(headers: &HeaderMap) -> Option<ApplicationClose> {
    let code = headers.get(CODE_HEADER)?.to_str().ok()?.parse().ok()?;
    let reason = headers.get(REASON_HEADER).map(|reason| Bytes::copy_from_slice(reason.as_bytes()));
    Some(ApplicationClose { error_code: VarInt::from_u64(code).ok()?, reason: reason.unwrap_or_default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_reason_arrives_as_one_bounded_line() {
        let long = "x".repeat(5000);
        for (reason, expected) in [("", ""), ("zwölf\r\nlines\n", "zwölf  lines"), (&long, &long[..1024])] {
            let response = encode(&new(7u32.into(), reason.as_bytes()));
            let notice = decode(response.headers()).expect("it has a code");
            assert_eq!((notice.error_code.into_inner(), &notice.reason[..]), (7, expected.as_bytes()));
        }
        assert_eq!(decode(&HeaderMap::new()), None);
    }
}
