//! Names the algorithm of a certificate that the client does not support, and the remedy.
//!
//! OpenSSL, and therefore `redis-cli`, accepts P-521 keys and ECDSA with SHA-512. Of the providers of rustls,
//! aws-lc-rs has both, and ring has neither.

use rustls::CertificateError;
use rustls::pki_types::alg_id;

/// The remedy for the algorithms that only ring lacks. With the feature `tls` beside it, ring would be used.
pub(super) const USE_AWS_LC: &str = "replace quorlock's feature \"tls\" with \"tls-aws-lc\" (for the tool, add \
    --no-default-features --features tls-aws-lc to cargo install)";
const PIN_OR_REISSUE: &str = "give the server's own certificate to TlsOptions::ca_pem (--tls-ca), or issue one that \
    is signed with SHA-256 by an RSA, P-256 or P-384 key";

/// Explains a signature in the server's chain that the client cannot verify. `None` for other errors.
pub(super) fn explain_signature(error: &CertificateError) -> Option<String> {
    let signed = match error {
        CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id,
            ..
        } => {
            if *signature_algorithm_id != *alg_id::ECDSA_SHA512 {
                return Some(format!(
                    "the server's certificate, or its issuer's, is signed with an unsupported algorithm, such as \
                     SHA-1 or Ed448: {PIN_OR_REISSUE}"
                ));
            }
            "with ECDSA with SHA-512"
        }
        // With any other pair of algorithms, the trusted authority merely has the name of the real issuer.
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            signature_algorithm_id,
            public_key_algorithm_id,
        } if *public_key_algorithm_id == *alg_id::ECDSA_P521 && is_ecdsa(signature_algorithm_id) => {
            "by an authority with a P-521 key"
        }
        _ => return None,
    };
    Some(format!(
        "the server's certificate, or its issuer's, is signed {signed}, which this build does not support: \
         {USE_AWS_LC}, {PIN_OR_REISSUE}"
    ))
}

fn is_ecdsa(signature_algorithm: &[u8]) -> bool {
    let ecdsa = [alg_id::ECDSA_SHA256, alg_id::ECDSA_SHA384, alg_id::ECDSA_SHA512];
    ecdsa.iter().any(|id| **id == *signature_algorithm)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aws_lc_is_advised_only_where_it_helps() {
        let ed448 = CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: vec![0x06, 0x03, 0x2b, 0x65, 0x71],
            supported_algorithms: Vec::new(),
        };
        let text = explain_signature(&ed448).unwrap();
        assert!(text.contains("Ed448") && !text.contains("aws-lc"), "{text}");

        let other_issuer = CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
            signature_algorithm_id: alg_id::RSA_PKCS1_SHA256.to_vec(),
            public_key_algorithm_id: alg_id::ECDSA_P521.to_vec(),
        };
        assert_eq!(explain_signature(&other_issuer), None);
    }
}
