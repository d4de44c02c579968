//! A private key is never printed, whether it stands in place of a path or cannot be parsed.

use std::{env, fs};

use quorlock::testbed::Testbed;
use quorlock::{CredentialsProvider, NodeConfig, Redlock, RedlockBuilder, TlsOptions};
use rcgen::KeyPair;

use super::settings::{config, set};
use crate::support::{finish, program, text};

const SECRET: &str = "c2VjcmV0";
const URL: &str = "rediss://127.0.0.1:1";

/// Returns a key as a file has it, as an env file has it, without its first and last lines, and in Base64
/// after zero, one and two leading line breaks.
fn keys() -> Vec<String> {
    let body = format!("{SECRET}/{SECRET}\n").repeat(20);
    let key = format!("-----BEGIN PRIVATE KEY-----\n{body}-----END PRIVATE KEY-----\n");
    let on_one_line = format!("\"{}\"", key.replace('\n', "\\n"));
    let encoded = ["LS0tLS1CRUdJTiBQ", "Ci0tLS0tQkVHSU4g", "CgotLS0tLUJFR0lO"]
        .map(|opening| format!("{opening}{SECRET}"));
    let with_a_full_line = format!("MIGE{}\n{body}", SECRET.repeat(8));
    let plain = [key, on_one_line, format!("MIGH{body}"), with_a_full_line];
    plain.into_iter().chain(encoded).collect()
}

#[track_caller]
fn assert_hidden(output: &str) {
    assert!(!output.contains(SECRET), "{output}");
    assert!(output.contains("PEM text, where a path is wanted"), "{output}");
}

#[tokio::test]
async fn the_tool_asks_for_a_path() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name).display().to_string();
    let (certificate, config) = (path("certificate"), path("config.toml"));
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    fs::write(&certificate, generated.cert.pem()).unwrap();
    let status = ["status", "-vv", "--connect-timeout=100ms"];
    let with_certificate = [
        &status[..],
        &["--tls-ca", &certificate, "--tls-cert", &certificate],
    ]
    .concat();
    let with_authority = &with_certificate[..5];
    let check = async |variables: &[(&str, &str)], arguments: &[&str]| {
        let output = finish(set(&[URL.to_owned()], variables, arguments)).await;
        assert!(!output.status.success(), "{arguments:?}");
        assert_hidden(&(text(&output.stdout) + &text(&output.stderr)));
    };
    for key in &keys() {
        check(&[], &["run", "job", "--", key]).await;
        check(&[("QUORLOCK_TLS_KEY", key)], &with_certificate).await;
        check(&[("QUORLOCK_TLS_CA", key)], &status).await;
        check(&[("SSL_CERT_FILE", key), ("SSL_CERT_DIR", key)], &status).await;
        check(&[("QUORLOCK_PASSWORD_FILE", key)], with_authority).await;
        check(&[("QUORLOCK_CONFIG", key)], &status).await;
        check(&[("QUORLOCK_REDIS_SERVER", key)], &["testbed", "--", "true"]).await;
        check(&[], &[&with_certificate[..], &["--tls-key", key]].concat()).await;
        check(
            &[],
            &[&with_certificate[..], &["--json", "--tls-key", key]].concat(),
        )
        .await;
        check(&[], &["bench", &format!("--chart={key}")]).await;
        fs::write(&config, format!("tls_key = \'\'\'{key}\'\'\'")).unwrap();
        check(&[("QUORLOCK_CONFIG", &config)], &with_certificate).await;
    }
    // Once a shell has split a key, only a marker or a full line shows that the words are a key.
    for key in keys().iter().filter(|key| !key.starts_with("MIGH")) {
        let words = Vec::from_iter(key.split_whitespace());
        check(&[], &[&with_certificate[..], &["--tls-key"], &words].concat()).await;
        let attached = format!("--tls-key={}", words[0]);
        check(&[], &[&with_certificate[..], &[&attached], &words[1..]].concat()).await;
    }
}

#[tokio::test]
async fn the_library_asks_for_a_path() {
    for key in &keys() {
        let node = || NodeConfig::from_url(URL).unwrap();
        let error = node().with_tls(&TlsOptions::new().ca_file(key)).unwrap_err();
        assert_hidden(&format!("{error} {error:?}"));

        let server = crate::one_node().await;
        let node = NodeConfig::from_url(&server.urls()[0]).unwrap();
        let builder = Redlock::builder().node(node.with_credentials(CredentialsProvider::file(key)));
        let error = builder.connect().await.unwrap_err();
        assert_hidden(&format!("{error} {error:?}"));

        let builder = Testbed::builder().nodes(1);
        for builder in [builder.clone().server(key), builder.tls(key, key, key)] {
            assert_hidden(&format!("{builder:?}"));
            let error = builder.start().await.unwrap_err();
            assert!(!format!("{error} {error:?}").contains(SECRET), "{error}");
        }
    }
}

/// Returns the forms that files, shells and secret stores give a key, each with its name.
fn forms(key: &KeyPair) -> Vec<(&'static str, String)> {
    let pem = key.serialize_pem();
    let lines = Vec::from_iter(pem.lines());
    let [first, body @ .., last] = &lines[..] else {
        panic!("no PEM text")
    };
    let joined = body.concat().into_bytes();
    let short_lines = Vec::from_iter(joined.chunks(60).map(String::from_utf8_lossy));
    let body = body.join("\n");
    vec![
        ("whole", pem.clone()),
        ("joined by blanks", lines.join(" ")),
        ("joined", lines.concat()),
        ("with spelled-out line ends", pem.replace('\n', "\\n")),
        ("on one line, in quotes", format!("\"{}\"", lines.join("\\n"))),
        ("without its first line end", format!("{first}{body}\n{last}\n")),
        ("without its first line", format!("{body}\n{last}\n")),
        ("without its last line", format!("{first}\n{body}\n")),
        ("with a stray character", format!("{first}\n{body}!\n{last}\n")),
        ("as a certificate", pem.replace("PRIVATE KEY", "CERTIFICATE")),
        ("body", body.clone()),
        ("body in shorter lines", short_lines.join("\n")),
        ("body after a blank", format!(" {body}")),
        ("body in quotes", format!("\"{body}\"")),
        ("body with tabs", format!("\t{}", body.replace('\n', "\n\t"))),
        ("body after a name", format!("TLS_KEY={body}")),
        ("body of another length", format!("MD{body}")),
        ("in Base64", format!("LS0tLS1CRUdJTiBQ{}", body.replace('\n', ""))),
    ]
}

/// Returns whether `output` has a piece of the key: as text, or as decimal or hexadecimal bytes of its PEM or
/// DER form, with any separators.
fn reveals(output: &str, key: &KeyPair) -> bool {
    let squeezed = |text: &str| {
        text.replace("0x", "")
            .replace(|c: char| !c.is_alphanumeric(), "")
            .to_lowercase()
    };
    let (output, pem) = (squeezed(output), key.serialize_pem());
    let body = pem
        .lines()
        .filter(|line| !line.starts_with('-'))
        .map(str::as_bytes);
    let mut pieces = body
        .chain([key.serialized_der()])
        .flat_map(|bytes| bytes.chunks_exact(16));
    pieces.any(|piece| {
        let spellings = [
            format!("{piece:?}"),
            format!("{piece:x?}"),
            format!("{piece:02x?}"),
        ];
        let as_text = str::from_utf8(piece)
            .ok()
            .filter(|text| text.chars().all(|c| c.is_ascii_graphic()));
        let mut spellings = spellings.iter().map(String::as_str).chain(as_text);
        spellings.any(|spelling| output.contains(&squeezed(spelling)))
    })
}

#[test]
fn a_key_is_found_in_each_spelling() {
    let key = KeyPair::generate().unwrap();
    let (pem, der) = (key.serialize_pem(), key.serialize_der());
    for bytes in [pem.as_bytes(), &der] {
        for output in [
            format!("{bytes:?}"),
            format!("{bytes:#04X?}"),
            format!("{bytes:x?}"),
        ] {
            assert!(reveals(&output, &key), "{output}");
        }
    }
    assert!(forms(&key).iter().all(|(_, form)| reveals(form, &key)));
    assert!(!reveals("-----BEGIN PRIVATE KEY-----", &key));
}

/// Returns the errors and the `Debug` output of the library and the testbed, with `given` in each TLS option.
async fn library_outputs(given: &str, certificate: &str, key: &str) -> Vec<(String, String)> {
    let (tls, certificate_pem) = (TlsOptions::new, fs::read(certificate).unwrap());
    let mut outputs = Vec::new();
    for (option, options) in [
        ("ca_pem", tls().ca_pem(given)),
        ("ca_file", tls().ca_file(given)),
        (
            "client_pem, certificate",
            tls().client_pem(given, fs::read(key).unwrap()),
        ),
        ("client_pem, key", tls().client_pem(certificate_pem, given)),
        ("client_files, certificate", tls().client_files(given, key)),
        ("client_files, key", tls().client_files(certificate, given)),
        ("server_name", tls().server_name(given)),
    ] {
        let options = if option.starts_with("ca_") {
            options
        } else {
            options.ca_file(certificate)
        };
        let node = NodeConfig::from_url(URL).unwrap();
        let error = node.with_tls(&options).unwrap_err();
        outputs.push((option.to_owned(), format!("{options:?} {error} {error:?}")));
    }
    let testbed = || Testbed::builder().nodes(1).tls(certificate, key, certificate);
    for (option, builder) in [
        ("testbed, certificate", testbed().tls(given, key, certificate)),
        ("testbed, key", testbed().tls(certificate, given, certificate)),
        ("testbed, authority", testbed().tls(certificate, key, given)),
        ("testbed, setting", testbed().arg("tls-key-file", given)),
    ] {
        let shown = format!("{builder:?}");
        let output = match builder.start().await {
            // OpenSSL accepts a file of authorities that has only a key.
            Ok(testbed) => format!("{shown} {testbed:?}"),
            Err(error) => format!("{shown} {error} {error:?}"),
        };
        outputs.push((option.to_owned(), output));
    }
    outputs
}

/// Returns the output of the tool with `given` in each TLS variable. With `has_all_sources`, adds the flags, the
/// settings file and `from_env`.
async fn process_outputs(
    given: &str,
    certificate: &str,
    key: &str,
    has_all_sources: bool,
) -> Vec<(String, String)> {
    let (urls, directory) = ([URL.to_owned()], tempfile::tempdir().unwrap());
    let status = ["status", "-vvv", "--connect-timeout=100ms"];
    let mut commands = Vec::new();
    for variable in ["SSL_CERT_FILE", "SSL_CERT_DIR"] {
        let mut command = set(&urls, &[], &status);
        command
            .env_remove("SSL_CERT_FILE")
            .env_remove("SSL_CERT_DIR")
            .env(variable, given);
        commands.push((variable.to_owned(), command));
    }
    for option in ["ca", "cert", "key", "server-name"] {
        let variable = format!("QUORLOCK_TLS_{}", option.to_uppercase().replace('-', "_"));
        let mut others = vec![
            ("QUORLOCK_TLS_CA", certificate),
            ("QUORLOCK_TLS_CERT", certificate),
            ("QUORLOCK_TLS_KEY", key),
        ];
        others.retain(|(name, _)| *name != variable);
        let all = [&others[..], &[(&*variable, given)]].concat();
        commands.push((variable.clone(), set(&urls, &all, &status)));
        if !has_all_sources {
            continue;
        }
        let settings = directory.path().join(option);
        fs::create_dir(&settings).unwrap();
        let settings = config(&settings, &format!("tls-{option} = {given:?}"));
        for argument in [format!("--tls-{option}={given}"), format!("--config={settings}")] {
            let name = format!("{} for tls-{option}", argument.split('=').next().unwrap());
            commands.push((name, set(&urls, &others, &[&status[..], &[&argument]].concat())));
        }
        let mut library = program(env::current_exe().unwrap(), &urls);
        library.args(["--exact", std::thread::current().name().unwrap()]);
        library.envs(all).env(AS_LIBRARY, "1").env("RUST_BACKTRACE", "0");
        commands.push((format!("from_env, {variable}"), library));
    }
    let mut outputs = Vec::new();
    for (name, command) in commands {
        let output = finish(command).await;
        assert!(!output.status.success(), "{name}");
        outputs.push((name, text(&output.stdout) + &text(&output.stderr)));
    }
    outputs
}

/// The test starts itself again with this variable, because `from_env` reads the process's environment.
const AS_LIBRARY: &str = "AS_LIBRARY";

/// The forms are dealt out to several tests, because each form starts dozens of processes.
mod no_tls_option_reveals_any_form_of_a_key {
    macro_rules! parts {
        ($($name:ident),*) => {
            const PARTS: &[&str] = &[$(stringify!($name)),*];
            $(
                #[tokio::test]
                async fn $name() {
                    let part = PARTS.iter().position(|name| *name == stringify!($name));
                    super::assert_no_option_reveals(part.unwrap(), PARTS.len()).await;
                }
            )*
        };
    }

    parts!(part_1, part_2, part_3, part_4, part_5, part_6);
}

async fn assert_no_option_reveals(part: usize, parts: usize) {
    if env::var_os(AS_LIBRARY).is_some() {
        let builder = RedlockBuilder::from_env();
        let shown = format!("{builder:?}");
        let error = builder.connect().await.unwrap_err();
        panic!("{shown} {error} {error:?}");
    }
    let directory = tempfile::tempdir().unwrap();
    let file = |name: &str, contents: &str| {
        let path = directory.path().join(name);
        fs::write(&path, contents).unwrap();
        path.display().to_string()
    };
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = file("certificate", &own.cert.pem());
    let own_key = file("key", &own.signing_key.serialize_pem());
    let key = KeyPair::generate().unwrap();
    let mut leaks = Vec::new();
    for (form, value) in forms(&key).into_iter().skip(part).step_by(parts) {
        let path = file("given", &value);
        for (place, given) in [("value", &value), ("file", &path)] {
            let mut outputs = library_outputs(given, &certificate, &own_key).await;
            // Processes are slow. All sources lead to one parser, and treat all text with a first line alike.
            let has_all_sources = place == "value" && (form == "whole" || !value.contains("-----BEGIN"));
            outputs.extend(process_outputs(given, &certificate, &own_key, has_all_sources).await);
            outputs.retain(|(_, output)| reveals(output, &key));
            leaks.extend(
                outputs
                    .iter()
                    .map(|(option, _)| format!("{form}, in the {place}: {option}")),
            );
        }
    }
    assert!(leaks.is_empty(), "{leaks:#?}");
}

#[test]
fn missing_line_ends_are_named() {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    for line_end in [" ", "", "\\n"] {
        let joined = |pem: &str| pem.replace('\n', line_end) + "\n";
        for options in [
            TlsOptions::new().ca_pem(joined(&certificate)),
            TlsOptions::new()
                .ca_pem(&*certificate)
                .client_pem(&*certificate, joined(&key)),
        ] {
            let error = NodeConfig::from_url(URL).unwrap().with_tls(&options).unwrap_err();
            assert!(error.to_string().contains("its line ends are missing"), "{error}");
        }
    }
}

#[test]
fn utf_16_is_named() {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    for to_bytes in [u16::to_le_bytes, u16::to_be_bytes] {
        for mark in ["\u{feff}", ""] {
            let saved = |pem: &str| Vec::from_iter(format!("{mark}{pem}").encode_utf16().flat_map(to_bytes));
            let trusting = || TlsOptions::new().ca_pem(&*certificate);
            for options in [
                TlsOptions::new().ca_pem(saved(&certificate)),
                trusting().client_pem(saved(&certificate), &*key),
                trusting().client_pem(&*certificate, saved(&key)),
            ] {
                let error = NodeConfig::from_url(URL).unwrap().with_tls(&options).unwrap_err();
                assert!(error.to_string().contains("it is saved as UTF-16"), "{error}");
            }
        }
    }
}

#[test]
fn text_before_the_first_line_is_named() {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    for before in ["  ", "\""] {
        let key = format!("{before}{}", own.signing_key.serialize_pem());
        let options = TlsOptions::new().ca_pem(own.cert.pem());
        let options = options.client_pem(own.cert.pem(), key);
        let error = NodeConfig::from_url(URL).unwrap().with_tls(&options).unwrap_err();
        assert!(error.to_string().contains("before a BEGIN line"), "{error}");
    }
}

#[test]
fn a_long_path_is_named_in_its_error() {
    let path = "MyCompany/Infrastructure/Certificates/Production/Redis7/Authority/Current";
    let node = NodeConfig::from_url(URL).unwrap();
    let error = node.with_tls(&TlsOptions::new().ca_file(path)).unwrap_err();
    assert!(error.to_string().contains(path), "{error}");
}

#[tokio::test]
async fn a_secret_in_place_of_a_settings_name_is_hidden() {
    let directory = tempfile::tempdir().unwrap();
    for name in [format!("redis://:{SECRET}@localhost"), keys().remove(0)] {
        let settings = config(directory.path(), &format!("{name:?} = 1"));
        let output = finish(set(&[URL.to_owned()], &[], &["status", "--config", &settings])).await;
        let stderr = text(&output.stderr);
        assert!(
            stderr.contains("unknown key") && !stderr.contains(SECRET),
            "{stderr}"
        );
    }
}

#[test]
fn a_byte_order_mark_hides_no_certificate_and_no_key() {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (
        format!("\u{feff}{}", own.cert.pem()),
        format!("\u{feff}{}", own.signing_key.serialize_pem()),
    );
    // Two files that were joined have a mark before each part.
    let joined = tempfile::NamedTempFile::new().unwrap();
    for contents in [
        format!("{certificate}{key}"),
        format!("{key}{certificate}").replace('\n', "\r\n"),
    ] {
        fs::write(&joined, contents).unwrap();
        for options in [
            TlsOptions::new()
                .ca_pem(&*certificate)
                .client_pem(&*certificate, &*key),
            TlsOptions::new()
                .ca_file(joined.path())
                .client_files(joined.path(), joined.path()),
        ] {
            assert!(
                NodeConfig::from_url(URL)
                    .unwrap()
                    .with_tls(&options)
                    .unwrap()
                    .uses_tls()
            );
        }
    }
}
