//! Classifies error replies, I/O errors and TLS errors as [`Fault`]s (R5).
//!
//! An error reply is classified by its code, which is its first word. Servers word the same error differently,
//! especially inside scripts; `fault_samples.tsv` has the known wordings.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use super::socket_error;
use crate::node::{Fault, Permission, Unfit};
use crate::protocol::node::fault::reason::{Cause, SocketFailure};

/// An unclassified error reply is truncated to this many characters.
const MAX_MESSAGE_CHARS: usize = 200;
/// quorlock's own scripts raise this error code, followed by a space and the key that they cannot parse.
pub(crate) const FORMAT_ERROR: &str = "FORMAT";

/// Reads from a permission error what the user lacks. In a script, Redis before 7.2 does not name the command.
fn of_denial(message: &str) -> Fault {
    let command = message
        .split_once(" to run the '")
        .and_then(|(_, rest)| rest.split('\'').next());
    let is_name =
        |name: &str| name.len() < 40 && name.chars().all(|c| c.is_ascii_lowercase() || "|-".contains(c));
    let needs = match command {
        // Redis 6.2 names no subcommand, and `+cluster` would let the user change the cluster.
        Some("cluster") => Permission::Rules("+cluster|slots +cluster|myid".into()),
        Some(name) if is_name(name) => Permission::Rules(format!("+{name}").into()),
        None if message.contains(" to access database") => Permission::Database,
        None if message.contains(" channel") => Permission::Channels,
        None if message.contains(" key") => Permission::Keys,
        _ => Permission::Unnamed,
    };
    Fault::NoPermission { needs }
}

/// The kinds of `ERR` replies that the client acts on. They share one code, and users see them all as `Fault::Server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ErrKind {
    /// The command was renamed, removed or never implemented.
    UnknownCommand,
    /// The server knows the command, but not its subcommand or an option.
    UnknownArgument,
    /// The server does not speak the version of the protocol that `HELLO` has asked for.
    UnknownProtocol,
    /// A hosted service blocks the command.
    NotAllowed,
    /// Valkey runs without its Lua module.
    NoScriptingEngine,
    /// A sentinel monitors no master of that name.
    NoSuchMaster,
    ClusterDisabled,
    /// A server without a password accepts only local clients.
    ProtectedMode,
    /// The client has sent a password to a server that has none.
    NoPasswordSet,
    NoSuchDatabase,
    TooManyClients,
}

impl ErrKind {
    pub(crate) fn of(fault: &Fault) -> Option<ErrKind> {
        match fault {
            Fault::Server { message } => ErrKind::of_message(message),
            _ => None,
        }
    }

    pub(crate) fn of_message(message: &str) -> Option<ErrKind> {
        Some(match message {
            _ if message.starts_with("ERR unknown command") => ErrKind::UnknownCommand,
            _ if message.starts_with("ERR unknown") => ErrKind::UnknownArgument,
            _ if message.starts_with("NOPROTO") => ErrKind::UnknownProtocol,
            _ if message.starts_with("ERR Could not find scripting engine") => ErrKind::NoScriptingEngine,
            _ if message.starts_with("ERR No such master") => ErrKind::NoSuchMaster,
            _ if message.starts_with("ERR DB index") => ErrKind::NoSuchDatabase,
            _ if message.starts_with("ERR max number of clients") => ErrKind::TooManyClients,
            _ if message.starts_with("DENIED ") => ErrKind::ProtectedMode,
            _ if message.contains("without any password configured") => ErrKind::NoPasswordSet,
            _ if message.contains("cluster support disabled") => ErrKind::ClusterDisabled,
            _ if message.contains("not allowed") => ErrKind::NotAllowed,
            _ => return None,
        })
    }
}

/// Adapts the fault of a failed `SCAN`: a forbidden command that the server does not name, as in a script, is
/// `+scan`. A named permission stays, because the user may lack `+eval` or a key instead.
pub(crate) fn of_scan(fault: Fault) -> Fault {
    match fault {
        Fault::NoPermission {
            needs: Permission::Unnamed,
        } => Fault::lacking("+scan"),
        other => other,
    }
}

/// Returns the fault for an error of the socket, or of TLS.
pub(crate) fn from_io(error: &io::Error) -> Fault {
    #[cfg(feature = "_tls")]
    if let Some(reason) = explain_tls(error) {
        return Fault::Tls {
            reason: reason.into(),
        };
    }
    #[cfg(feature = "_tls")]
    if let Some(causes) = explain_passing_alert(error) {
        return Fault::handshake_refused(causes);
    }
    // The clock of the authority may be a little ahead, so this must not end a wait for the node.
    #[cfg(feature = "_tls")]
    if let Some(rustls::Error::InvalidCertificate(invalid)) = tls_cause(error)
        && is_not_valid_yet(invalid)
    {
        return Fault::connection_lost("the server's certificate is not valid yet: is the clock right?");
    }
    match socket_error::classify(error) {
        SocketFailure::Other(text) => Fault::connection_lost(&*short(&text)),
        failure => Fault::connection_lost(failure),
    }
}

/// Returns whether the TLS handshake has failed, or may have failed, because of a certificate.
pub(crate) fn is_tls_rejection(fault: &Fault) -> bool {
    matches!(fault, Fault::Tls { .. }) || fault.has_cause(Cause::HandshakeRefused)
}

/// Returns whether the other side has closed or reset the connection.
#[cfg(feature = "_tls")]
pub(crate) fn is_closed_by_peer(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};

    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Returns the TLS error that an I/O error wraps. `None` if it wraps none.
#[cfg(feature = "_tls")]
pub(crate) fn tls_cause(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// Returns what is wrong with a certificate, and what to do about it. `None` for other errors, which may be transient.
#[cfg(feature = "_tls")]
fn explain_tls(error: &io::Error) -> Option<String> {
    use rustls::CertificateError;

    const UNKNOWN_AUTHORITY: &str = "the server's certificate is signed by an unknown authority: trust it with TlsOptions::ca_pem (--tls-ca)";

    Some(match tls_cause(error)? {
        rustls::Error::InvalidCertificate(invalid) => match invalid {
            _ if let Some(explanation) = super::algorithms::explain_signature(invalid) => explanation,
            _ if has_unknown_issuer(invalid) => UNKNOWN_AUTHORITY.into(),
            CertificateError::Other(other) if other.0.is::<super::verifier::OutdatedStore>() => {
                format!("{UNKNOWN_AUTHORITY}; if the system's store has it now, restart this process, because only a restart reads the store again")
            }
            CertificateError::Other(other) if other.0.is::<super::verifier::NoAuthority>() => other.0.to_string(),
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "the server's certificate has expired: renew it on the server".into()
            }
            _ if is_not_valid_yet(invalid) => return None,
            CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
                "the server's certificate has no subjectAltName, and its common name does not count: issue one with a subjectAltName, or give exactly that certificate to TlsOptions::ca_pem (--tls-ca)".into()
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                "the server's certificate is for another name than the URL's: write that name in the URL, or give it to TlsOptions::server_name (--tls-server-name)".into()
            }
            // rustls has no variants for the next two errors, and passes on those of webpki. Both are common:
            // `openssl req -x509` and `openssl x509 -req` produce such certificates.
            CertificateError::Other(other) if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) => {
                "the server shows the certificate of an authority (CA:TRUE): give exactly that certificate to TlsOptions::ca_pem (--tls-ca), or give the server one of its own".into()
            }
            CertificateError::Other(other) if other.0.downcast_ref() == Some(&webpki::Error::UnsupportedCertVersion) => {
                "the server's certificate is of X.509 version 1: issue one of version 3, with a subjectAltName".into()
            }
            other => format!("the server's certificate is refused: {other}"),
        },
        rustls::Error::AlertReceived(alert) => explain_certificate_alert(*alert)?.into(),
        _ => return None,
    })
}

#[cfg(feature = "_tls")]
fn is_not_valid_yet(error: &rustls::CertificateError) -> bool {
    use rustls::CertificateError::{NotValidYet, NotValidYetContext};

    matches!(error, NotValidYet | NotValidYetContext { .. })
}

/// Returns whether no trusted certificate has signed the server's, although one may have the issuer's name.
#[cfg(feature = "_tls")]
fn has_unknown_issuer(error: &rustls::CertificateError) -> bool {
    use rustls::CertificateError::{
        BadSignature, UnknownIssuer, UnsupportedSignatureAlgorithmForPublicKeyContext,
    };

    matches!(
        error,
        UnknownIssuer | BadSignature | UnsupportedSignatureAlgorithmForPublicKeyContext { .. }
    )
}

/// Explains an alert with which a server rejects the client's certificate. `None` for other alerts.
#[cfg(feature = "_tls")]
fn explain_certificate_alert(alert: rustls::AlertDescription) -> Option<&'static str> {
    use rustls::AlertDescription as Alert;

    Some(match alert {
        Alert::CertificateRequired => {
            "the server wants a client certificate: give one with TlsOptions::client_pem (--tls-cert, --tls-key)"
        }
        // OpenSSL sends `DecryptError` if an authority of the same name, but with another key, has signed the certificate.
        Alert::UnknownCA | Alert::CertificateExpired | Alert::DecryptError => {
            "the server refuses the client's certificate: give one that has not expired, from an authority that the server trusts"
        }
        _ => return None,
    })
}

/// Explains the other alerts that are about the client's certificate, or may be. They are no [`Fault::Tls`], which would end a wait for
/// the node: released clients wait through these alerts, and connect once the certificate is replaced or the server accepts it.
#[cfg(feature = "_tls")]
fn explain_passing_alert(error: &io::Error) -> Option<&'static str> {
    use rustls::{AlertDescription as Alert, Error::AlertReceived};

    match tls_cause(error)? {
        AlertReceived(Alert::UnsupportedCertificate) => Some(
            "(unsupported_certificate): the client's certificate has the wrong usage or type; give one with extendedKeyUsage=clientAuth",
        ),
        // OpenSSL sends this alert for a certificate that is not valid yet. Go sends it for a wrong usage, too, and its
        // older versions for a missing certificate.
        AlertReceived(Alert::BadCertificate) => Some(
            "(bad_certificate): the client's certificate must be valid now, have extendedKeyUsage=clientAuth, and come from an authority that the server trusts",
        ),
        AlertReceived(Alert::CertificateRevoked) => {
            Some("(certificate_revoked): the client's certificate is revoked; give a new one")
        }
        AlertReceived(Alert::CertificateUnknown) => Some(
            "(certificate_unknown): the client's certificate must be valid now, have extendedKeyUsage=clientAuth, and come from an authority that the server trusts",
        ),
        // TLS 1.2 has no alert for a missing certificate. A server also sends this alert if the client supports
        // no signature that the server's key can make.
        AlertReceived(Alert::HandshakeFailure) => Some(
            "(handshake_failure): the client's certificate may be missing or rejected, or the two sides may share no cipher, or the server may have a P-521 key, which needs a build with the feature tls-aws-lc in place of tls",
        ),
        AlertReceived(Alert::AccessDenied) => Some(
            "(access_denied): its access rules may exclude the client's certificate, or the client's address",
        ),
        _ => None,
    }
}

/// Awaits `answer`. A server that takes longer than `limit` counts as not connected.
pub(crate) async fn within<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, Fault>>,
) -> Result<T, Fault> {
    let answered = tokio::time::timeout(limit, answer).await;
    answered.unwrap_or_else(|_| Err(Fault::disconnected("no answer")))
}

/// Returns the fault for a `key` whose value this release cannot parse.
pub(crate) fn unknown_format(key: &str) -> Fault {
    Fault::UnknownFormat { key: short(key) }
}

/// Adapts the fault of the first script on a new connection: a server without scripting is unfit to be a node.
pub(crate) fn of_first_script(fault: Fault) -> Fault {
    match (ErrKind::of(&fault), fault) {
        (Some(ErrKind::UnknownCommand | ErrKind::NoScriptingEngine), Fault::Server { message }) => {
            Fault::Unfit(Unfit::NoScripts { reply: message })
        }
        (_, other) => other.into_disconnected(),
    }
}

/// How a permission error inside a script begins: on Redis 6.2 (without "ERR") and 7.0, and on all other servers.
const FORBIDDEN_IN_SCRIPT: [&str; 2] = ["The user executing the script can't ", "ACL failure in script: "];

/// Classifies an error reply. An unknown error becomes `Fault::Server`.
pub(crate) fn from_message(message: &str) -> Fault {
    named(message).unwrap_or_else(|| Fault::Server {
        message: short(message),
    })
}

/// Classifies an error reply by its code. `None` for an unknown code.
///
/// Only the first word counts as the code. Later in the message, the same word could be part of a lock's name.
pub(crate) fn named(message: &str) -> Option<Fault> {
    let error = strip_script_prefix(message);
    let text = error.trim_prefix("ERR ");
    if FORBIDDEN_IN_SCRIPT.iter().any(|prefix| text.starts_with(prefix)) {
        return Some(of_denial(text));
    }
    // Some versions of Redis Enterprise put "ERR" before this code.
    if text.starts_with("CROSSSLOT ") {
        return Some(Fault::Unfit(Unfit::CrossSlot));
    }
    // The probe begins with `INFO`, and finds the other missing commands later.
    if ErrKind::of_message(error) == Some(ErrKind::UnknownCommand)
        && error.split(['\'', '`']).nth(1) == Some("INFO")
    {
        return Some(Fault::Unfit(Unfit::MissingCommand { command: "INFO" }));
    }
    let code = error.split(' ').next().unwrap_or_default();
    Some(match code {
        FORMAT_ERROR => unknown_format(error.get(code.len() + 1..)?),
        "WRONGTYPE" => Fault::WrongType,
        "OOM" => Fault::OutOfMemory,
        "READONLY" => Fault::ReadOnly,
        "MASTERDOWN" => Fault::MasterDown,
        "NOREPLICAS" => Fault::NoReplicas,
        "LOADING" => Fault::Loading,
        "MISCONF" => Fault::CannotPersist,
        "BUSY" => Fault::Busy,
        "NOAUTH" => Fault::Auth { code: "NOAUTH" },
        "WRONGPASS" => Fault::Auth { code: "WRONGPASS" },
        "NOPERM" => of_denial(error),
        "CLUSTERDOWN" => Fault::ClusterDown,
        "NOSCRIPT" => Fault::NoScript,
        "MOVED" | "ASK" | "TRYAGAIN" => Fault::Unfit(Unfit::ClusterMember),
        _ => return None,
    })
}

/// Removes what Redis before version 7 puts in front of an error in a script: `@user_script: 94: -` in the text that
/// `redis.pcall` gives, and `ERR Error running script (call to f_<digest>): @user_script:94: ` in the reply to the script.
fn strip_script_prefix(message: &str) -> &str {
    let raised = message
        .strip_prefix("ERR Error running script (call to f_")
        .and_then(|rest| rest.split_once("): ")?.1.strip_prefix("@user_script:"))
        .and_then(strip_line_number);
    let error = raised.unwrap_or(message);
    let caught = error.strip_prefix("@user_script: ").and_then(strip_line_number);
    caught.unwrap_or(error).trim_start_matches('-')
}

/// Strips a leading line number and its colon. `None` if `text` does not begin with them.
fn strip_line_number(text: &str) -> Option<&str> {
    let (line, rest) = text.split_once(": ")?;
    line.bytes().all(|byte| byte.is_ascii_digit()).then_some(rest)
}

/// Shortens a server's message for errors and logs. Also removes the arguments that a server quotes for an unknown
/// command, because they include owner tokens.
pub(crate) fn short(message: &str) -> Arc<str> {
    let message = message
        .split(", with args beginning with")
        .next()
        .unwrap_or_default()
        .trim_end();
    match message.char_indices().nth(MAX_MESSAGE_CHARS) {
        Some((end, _)) => format!("{}...", &message[..end]).into(),
        None => message.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::missing_rule;

    /// An X.509 version 1 certificate is detected only while rustls uses the same version of webpki as this crate.
    #[cfg(feature = "_tls")]
    #[test]
    fn explains_x509_version_1() {
        use rustls::pki_types::{CertificateDer, pem::PemObject};

        let pem = "-----BEGIN CERTIFICATE-----
MIG+MHICAQEwBQYDK2VwMAwxCjAIBgNVBAMMAWEwHhcNMjYxMjI1MjEzMTUzWhcN
MjcwMTI0MjEzMTUzWjAMMQowCAYDVQQDDAFhMCowBQYDK2VwAyEAcxdwUlui9qro
6+YeuEKEFErYrV0o0vXaV8sCtHAkPD0wBQYDK2VwA0EA5NpLxYZX5wUcytn8LntF
WYcW89kN3Bo1VHrk6IJa1yA5NAs9cOX4pl1lbKIxc/mjZ2Tv8XM/4su4oY1am6Rp
CA==
-----END CERTIFICATE-----";
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
        let refusal = rustls::server::ParsedCertificate::try_from(&certificate)
            .err()
            .unwrap();
        let text = from_io(&io::Error::other(refusal)).to_string();
        assert!(text.contains("X.509 version 1"), "{text}");
    }

    #[cfg(feature = "_tls")]
    #[test]
    fn only_alerts_about_certificates_blame_the_certificate() {
        for number in 0..=u8::MAX {
            let alert = rustls::AlertDescription::from(number);
            let fault = from_io(&io::Error::other(rustls::Error::AlertReceived(alert))).into_disconnected();
            // The numbers are those of RFC 8446, section 6.
            let ends_wait = matches!(number, 45 | 48 | 51 | 116);
            let is_possible = ends_wait || matches!(number, 40 | 42..=44 | 46 | 49);
            assert_eq!(fault.may_pass(), !ends_wait, "{alert:?}");
            assert_eq!(fault.kind(), if ends_wait { "tls" } else { "not_connected" });
            assert_eq!(is_tls_rejection(&fault), is_possible, "{alert:?}");
            assert_eq!(fault.to_string().contains("certificate"), is_possible, "{fault}");
        }
    }

    #[test]
    fn denied_database_is_not_taken_for_a_command() {
        let fault = of_scan(from_message("NOPERM No permissions to access database"));
        assert!(fault.to_string().contains("the URL's database"), "{fault}");
        assert!(fault.is_database_denied());
    }

    /// The samples come from real servers. tests/servers/transport/faults.rs provokes the same errors on the installed
    /// server.
    #[test]
    fn classifies_all_samples() {
        let mut seen = 0;
        for sample in include_str!("fault_samples.tsv")
            .lines()
            .filter(|line| !line.starts_with('#'))
        {
            let columns: Vec<&str> = sample.split('\t').collect();
            let [name, _situation, _servers, message] = columns[..] else {
                panic!("not four columns: {sample}")
            };
            let fault = format!("{:?}", from_message(message));
            assert_eq!(fault.split(' ').next(), Some(name), "{message}");
            seen += 1;
        }
        assert!(seen > 80);
    }

    /// `fault_samples.tsv` has no redirections, because it was collected from standalone servers.
    #[test]
    fn redirection_means_cluster_member() {
        for message in ["MOVED 3999 127.0.0.1:6381", "ASK 3999 127.0.0.1:6381"] {
            assert_eq!(from_message(message), Fault::Unfit(Unfit::ClusterMember));
        }
    }

    #[test]
    fn denial_names_only_the_missing_rule() {
        let unnamed = Permission::Unnamed.to_string();
        for (message, rule) in [
            (
                "NOPERM User app has no permissions to run the 'cluster|myid' command",
                "+cluster|myid",
            ),
            (
                "ERR ACL failure in script: User keys has no permissions to run the 'set' command",
                "+set",
            ),
            (
                "ERR ACL failure in script: No permissions to access a key",
                r"~p\[1\]:*",
            ),
            (
                "ERR The user executing the script can't publish to the channel mentioned",
                r"&p\[1\]:*",
            ),
            (
                "ERR The user executing the script can't run this command or subcommand",
                unnamed.as_str(),
            ),
            (
                "NOPERM User app has no permissions to run the 'get reset' command",
                unnamed.as_str(),
            ),
        ] {
            assert_eq!(missing_rule(&from_message(message), "p[1]:").unwrap(), rule);
        }
    }

    #[test]
    fn unknown_errors_are_shortened() {
        let message =
            "ERR unknown command 'EVALSHA', with args beginning with: 'sha' '1' 'key' 'a57938a90-token'";
        let Fault::Server { message } = from_message(message) else {
            panic!("not a server error")
        };
        assert_eq!(&*message, "ERR unknown command 'EVALSHA'");
        let Fault::Server { message } = from_message("@user_script: 94: an error that Redis 6.2 ends so\r\n")
        else {
            panic!()
        };
        assert!(message.ends_with("ends so"));
        let Fault::Server { message } = from_message(&"ä".repeat(10_000)) else {
            panic!()
        };
        assert_eq!(message.chars().count(), MAX_MESSAGE_CHARS + 3);
    }

    #[test]
    fn err_replies_have_kinds() {
        for (message, kind) in [
            ("ERR unknown command 'not allowed'", ErrKind::UnknownCommand),
            ("ERR unknown subcommand 'SETNAME'", ErrKind::UnknownArgument),
            ("ERR command is not allowed", ErrKind::NotAllowed),
            ("ERR No such master with that name", ErrKind::NoSuchMaster),
            (
                "ERR This instance has cluster support disabled",
                ErrKind::ClusterDisabled,
            ),
        ] {
            assert_eq!(ErrKind::of(&from_message(message)), Some(kind), "{message}");
        }
        assert_eq!(ErrKind::of(&from_message("OOM command not allowed")), None);
    }

    #[test]
    fn only_first_word_is_code() {
        for message in [
            "ERR your ROOM is BUSYNESS",
            "ERR unknown command 'SET', with args beginning with: 'OOM' ",
            "ERR unknown key OOM and NOAUTH",
            "ERR unknown command '@user_script: 1: -OOM'",
            "ERR Error running script (call to f_ab12): @user_script:3: @user_script: lock: -READONLY",
            "ERR Error running script (call to f_ab12): lock: @user_script:3: READONLY",
            "ERR lock @user_script:3: READONLY",
            "lock @user_script: 3: -READONLY",
            "@user_script:lock: 3: -READONLY",
            "",
        ] {
            assert!(named(message).is_none(), "{message}");
        }
    }
}
