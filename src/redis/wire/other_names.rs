//! Accepts a server's certificate under other names than the one that the client connects to.
//!
//! Sentinels and clusters usually announce IP addresses, while their certificates have the name in the URL.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

/// A verifier that accepts a certificate if `inner` accepts it for the connection's name, or for one of `names`.
#[derive(Debug)]
pub(super) struct OtherNames {
    pub(super) inner: Arc<dyn ServerCertVerifier>,
    pub(super) names: Vec<ServerName<'static>>,
}

impl ServerCertVerifier for OtherNames {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{NotValidForName, NotValidForNameContext};

        let outcome = self
            .inner
            .verify_server_cert(certificate, intermediates, name, ocsp, now);
        if let Err(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) = outcome {
            for other in &self.names {
                if let Ok(verified) =
                    self.inner
                        .verify_server_cert(certificate, intermediates, other, ocsp, now)
                {
                    return Ok(verified);
                }
            }
        }
        outcome
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}
