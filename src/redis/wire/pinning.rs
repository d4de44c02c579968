//! Certificate pinning: trusts a server whose certificate equals a configured one.
//!
//! Some hosted services use certificates that name no host and have no public issuer, so the standard verification
//! rejects them.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};

/// A verifier that accepts the `pinned` certificates in addition to those that `standard` accepts. The handshake still
/// proves that the server has the private key.
#[derive(Debug)]
pub(super) struct Pinning {
    pub(super) standard: Arc<WebPkiServerVerifier>,
    pub(super) pinned: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Pinning {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};

        if !self.pinned.contains(certificate) {
            return self
                .standard
                .verify_server_cert(certificate, intermediates, name, ocsp, now);
        }
        // Leave the issuers out, so that an error about dates is about the pinned certificate itself.
        match self
            .standard
            .verify_server_cert(certificate, &[], name, ocsp, now)
        {
            // A pinned certificate must still be within its validity period. The standard verifier checks the dates
            // before the issuer and the name, so no other error hides an expiry.
            outdated @ Err(Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => outdated,
            _ => Ok(ServerCertVerified::assertion()),
        }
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
