//! Verifies a server's certificate as rustls does, and also accepts pinned certificates and other names.

use std::env;
use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, SignatureScheme};

/// Returns the advice for a system store without any authority. `variable` reads the environment.
pub(super) fn no_authority_advice(variable: impl Fn(&'static str) -> Option<OsString>) -> String {
    // rustls-native-certs ignores an empty list of directories, but not an empty file name.
    let has_directory = variable("SSL_CERT_DIR").is_some_and(|list| !list.is_empty());
    let cure = match (variable("SSL_CERT_FILE").is_some(), has_directory) {
        (true, true) => "SSL_CERT_FILE and SSL_CERT_DIR replace the system's store: correct or unset them",
        (true, false) => "SSL_CERT_FILE replaces the system's store: correct or unset that variable",
        (false, true) => "SSL_CERT_DIR replaces the system's store: correct or unset that variable",
        (false, false) => "install the package ca-certificates",
    };
    format!("{cure}, or give the server's authority to TlsOptions::ca_pem (--tls-ca)")
}

#[derive(Clone, Debug)]
pub(super) struct Verifier {
    pub(super) standard: Arc<WebPkiServerVerifier>,
    /// Trusted whatever their name and issuer, because some hosted services use certificates that name no host and have no public
    /// issuer. The handshake still proves that the server has the private key.
    pub(super) pinned: Arc<[CertificateDer<'static>]>,
    /// Accepted beside the connection's name. Sentinels and clusters usually announce IP addresses, while their certificates have the
    /// name in the URL.
    pub(super) other_names: Vec<ServerName<'static>>,
    /// Whether the system's store has vouched for any of this client's servers. `None` for other authorities.
    pub(super) has_store_worked: Option<Arc<AtomicBool>>,
}

/// The error for an unknown authority after the system's store has worked. The servers may have changed to an
/// authority that the store gained after the client had loaded it (T19).
#[derive(Debug, thiserror::Error)]
#[error("the system's store, as it was loaded, lacks the certificate's authority")]
pub(super) struct OutdatedStore;

impl Verifier {
    /// Records a success of the system's store, and blames the store for an unknown authority after that.
    fn track_store<T>(&self, outcome: Result<T, Error>) -> Result<T, Error> {
        use CertificateError::{BadSignature, UnknownIssuer};

        let Some(has_worked) = &self.has_store_worked else {
            return outcome;
        };
        match &outcome {
            Ok(_) => has_worked.store(true, Relaxed),
            // The signature is bad if a new authority has the name of the old one.
            Err(Error::InvalidCertificate(UnknownIssuer | BadSignature)) if has_worked.load(Relaxed) => {
                return Err(CertificateError::Other(OtherError(Arc::new(OutdatedStore))).into());
            }
            Err(_) => {}
        }
        outcome
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{
            Expired, ExpiredContext, NotValidForName, NotValidForNameContext, NotValidYet, NotValidYetContext,
        };

        let verify = |issuers, name| {
            self.standard
                .verify_server_cert(certificate, issuers, name, ocsp, now)
        };
        if self.pinned.contains(certificate) {
            // Leave the issuers out, so that an error about dates is about the pinned certificate itself.
            return match verify(&[], name) {
                // A pinned certificate must still be within its validity period. The standard verifier checks the dates
                // before the issuer and the name, so no other error hides an expiry.
                outdated @ Err(Error::InvalidCertificate(
                    Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
                )) => outdated,
                _ => Ok(ServerCertVerified::assertion()),
            };
        }
        self.track_store(match verify(intermediates, name) {
            Err(error @ Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                let mut others = self.other_names.iter();
                others
                    .find_map(|other| verify(intermediates, other).ok())
                    .ok_or(error)
            }
            outcome => outcome,
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}

/// Refuses every certificate, because no authority is trusted. The verifier of rustls would blame the
/// server's issuer. The field lists the signature schemes to offer. Without any, the server would end the
/// handshake before it sends a certificate.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "this system trusts no certificate authority at all: {}",
    no_authority_advice(env::var_os)
)]
pub(super) struct NoAuthority(pub(super) Vec<SignatureScheme>);

impl NoAuthority {
    fn refuse<T>(&self) -> Result<T, Error> {
        Err(CertificateError::Other(OtherError(Arc::new(self.clone()))).into())
    }
}

impl ServerCertVerifier for NoAuthority {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.refuse()
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.refuse()
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.refuse()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn package_is_advised_only_if_no_variable_replaces_the_store() {
        for (file, directory, advice) in [
            (None, None, "install the package ca-certificates"),
            (None, Some(""), "install the package ca-certificates"),
            (Some(""), None, "SSL_CERT_FILE replaces"),
            (None, Some("certs"), "SSL_CERT_DIR replaces"),
            (
                Some("ca.pem"),
                Some("certs"),
                "SSL_CERT_FILE and SSL_CERT_DIR replace",
            ),
        ] {
            let variable = |name| if name == "SSL_CERT_FILE" { file } else { directory };
            let given = no_authority_advice(|name| variable(name).map(OsString::from));
            assert!(given.starts_with(advice), "{given}");
        }
    }
}
