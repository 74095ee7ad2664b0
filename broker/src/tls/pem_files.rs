//! Reads the certificates and keys that an operator provides. No error quotes a file, because any of them may hold a key.

use std::path::Path;
use std::{fs, io};

use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject;

use super::certificates::CertificatesError;

const CERTIFICATE_END: &str = "-----END CERTIFICATE-----\n";
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads at least one certificate, each as PEM. Skips a key in the same file.
pub(super) fn read_certificates(path: &Path) -> Result<Vec<String>, CertificatesError> {
    let text = read(path)?;
    let blocks = text.split_inclusive(CERTIFICATE_END).filter(|block| block.ends_with(CERTIFICATE_END));
    let blocks = Vec::from_iter(
        blocks.filter_map(|block| Some(block[block.rfind("-----BEGIN CERTIFICATE-----\n")?..].to_owned())),
    );
    if blocks.is_empty() {
        let why = match text.contains("-----BEGIN PKCS7") {
            true => "it is a PKCS #7 file; convert it with: openssl pkcs7 -print_certs -in FILE -out NEW",
            false => "it holds no certificate as PEM, with BEGIN and END on lines of their own",
        };
        return Err(unusable_file_error(path, why));
    }
    Ok(blocks)
}

pub(super) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, CertificatesError> {
    let text = read(path)?;
    if text.contains("BEGIN ENCRYPTED") || text.contains("4,ENCRYPTED") {
        return Err(unusable_file_error(
            path,
            "the key is protected by a passphrase; remove it with: openssl pkey -in FILE -out NEW",
        ));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|_| {
        unusable_file_error(path, "it holds no private key as PEM, with BEGIN and END on lines of their own")
    })
}

pub(super) fn unusable_file_error(path: &Path, why: &str) -> CertificatesError {
    CertificatesError::File { path: path.to_owned(), source: io::Error::new(io::ErrorKind::InvalidData, why) }
}

fn read(path: &Path) -> Result<String, CertificatesError> {
    let failed = |source| CertificatesError::File { path: path.to_owned(), source };
    let about = fs::metadata(path).map_err(failed)?;
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(unusable_file_error(path, "it is not a file of at most 1 MiB"));
    }
    decode(&fs::read(path).map_err(failed)?).map_err(|why| unusable_file_error(path, why))
}

/// Returns the text without byte-order marks, indentation and carriage returns. The error names the format of a binary file.
fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(rest.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes {
        // PowerShell 5 writes UTF-16.
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [0xfe, 0xed, 0xfe, 0xed, ..] => {
            return Err(
                "it is a Java key store, not PEM text; convert it with: keytool -importkeystore -srckeystore FILE -destkeystore \
                        NEW.p12 && openssl pkcs12 -in NEW.p12 -nodes -out NEW.pem",
            );
        }
        // Both are a sequence, and only PKCS #12 begins with the version 3.
        [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..] => {
            return Err(
                "it is a PKCS #12 (PFX) file, not PEM text; convert it with: openssl pkcs12 -in FILE -nodes -out NEW.pem",
            );
        }
        [0x30, 0x81 | 0x82, ..] => {
            return Err(
                "it is DER, not PEM text; convert it with: openssl x509 -inform DER -in FILE -out NEW.pem (for a key: openssl pkey)",
            );
        }
        // Only the comments around the blocks can have other characters than ASCII.
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    // `cat` joins the markers if a file lacks its last newline.
    let text = text.replace('\u{feff}', "").replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(text.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joined_files_are_read_however_they_were_saved() {
        let one = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----";
        let windows = format!("\u{feff}{}", one.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(format!("{windows}\r\n{one}").encode_utf16().flat_map(u16::to_le_bytes));
        for saved in [format!("{one}{one}").into_bytes(), format!("{windows}{windows}").into_bytes(), utf16] {
            assert_eq!(decode(&saved), Ok(format!("{one}\n{one}\n")));
        }
    }

    #[test]
    fn a_binary_file_is_named_by_its_format() {
        let files: [(&[u8], _); 3] = [
            (&[0x30, 0x82, 9, 9, 2, 1, 3], "PFX"),
            (&[0x30, 0x82, 1, 1, 0x30], "DER"),
            (&[0xfe, 0xed, 0xfe, 0xed], "Java key store"),
        ];
        for (bytes, format) in files {
            assert!(decode(bytes).is_err_and(|why| why.contains(format)), "{format}");
        }
    }
}
