//! No error quotes a secret that stands in the wrong place, and no log line has a password.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;

use futures_util::{StreamExt, stream};
use quorlock::testbed::Testbed;
use quorlock::{AddressMap, Calendar, CalendarUnit, Redlock};

use super::settings::set;
use crate::manual::{commands, printed};
use crate::support::ports::nowhere;
use crate::support::{finish, holder, keep_default_connect_timeout, text};

const SECRET: &str = "sEcReT";

/// One way to give a value.
#[derive(Clone, Debug, Default)]
struct Place {
    /// The command line, in which `VALUE` stands for the value.
    words: Vec<String>,
    variable: Option<String>,
    setting: Option<String>,
    /// The option's name, without dashes. `None` for other arguments.
    option: Option<String>,
}

impl Place {
    fn of(self, flag: &str) -> Place {
        let option = Some(flag.trim_start_matches('-').to_owned());
        Place { option, ..self }
    }
}

/// Returns a valid command line for the command with this usage line, with `extra` after the command's name.
fn command_line(usage: &str, extra: &[&str]) -> Vec<String> {
    let usage = usage.replace("[-- <COMMAND>...]", "-- <COMMAND>...");
    let words = usage.split(' ').skip(2).filter(|word| !word.starts_with('['));
    let (names, arguments): (Vec<_>, Vec<_>) = words.partition(|word| word.starts_with(char::is_lowercase));
    let arguments = arguments.into_iter().map(|argument| match argument {
        "<COMMAND>..." => "true",
        "<DURATION>" => "30s",
        "<SHELL>" => "bash",
        _ if argument.starts_with('<') => "job",
        _ => argument,
    });
    names
        .into_iter()
        .chain(extra.iter().copied())
        .chain(arguments)
        .map(str::to_owned)
        .collect()
}

/// Returns each argument of each command, and each distinct option as a flag, a variable and a setting.
async fn places() -> Vec<Place> {
    let mut commands = commands().await;
    // An option is tried in the first command that has it, and `run` ends by itself.
    commands.sort_by_key(|command| command != "run");
    let (mut places, mut seen) = (Vec::new(), BTreeSet::new());
    for command in commands {
        let help = printed(&Vec::from_iter(command.split(' ').chain(["--help"]))).await;
        let usage = help.lines().find(|line| line.starts_with("Usage: ")).unwrap();
        let with = |extra: &[&str]| Place {
            words: command_line(&usage.replace("[ACTION]", "change"), extra),
            ..Place::default()
        };
        // The value as a surplus argument, and as each argument that takes only certain values.
        places.push(with(&["VALUE", "VALUE", "VALUE"]));
        if ["<HANDLE>", "[HANDLE]", "[DURATION]", "<SHELL>", "[COMMAND]"]
            .iter()
            .any(|name| usage.ends_with(name))
        {
            places.push(Place {
                words: vec![command.clone(), "VALUE".into()],
                ..Place::default()
            });
        }
        let (mut flag, mut is_new) = ("", false);
        for line in help.lines().skip_while(|line| *line != usage) {
            if line.starts_with("  -") || line.starts_with("      --") {
                flag = line
                    .split([' ', '[', '='])
                    .find(|word| word.starts_with("--"))
                    .unwrap()
                    .trim_end_matches('.');
                is_new = flag != "--help" && seen.insert(line.trim().to_owned());
                if is_new {
                    places.push(with(&[&format!("{flag}=VALUE")]).of(flag));
                    // clap takes a value that begins with a dash for an option.
                    places.extend(line.contains('<').then(|| with(&[flag, "VALUE"])));
                }
            } else if let Some(variable) = line.trim().strip_prefix("[env: ").filter(|_| is_new) {
                places.push(Place {
                    variable: Some(variable.trim_end_matches(']').into()),
                    ..with(&[]).of(flag)
                });
                places.extend((flag != "--config").then(|| Place {
                    setting: Some(flag[2..].into()),
                    ..with(&[]).of(flag)
                }));
            }
        }
    }
    for line in [
        "VALUE",
        "help VALUE",
        "members VALUE",
        "members change --replace=VALUE=redis://127.0.0.1:1",
        "run job VALUE",
        "run --once-per=day --tz=VALUE job -- true",
        "status --json -a VALUE",
        "status --password=VALUE",
        "man /dev/null/VALUE",
    ] {
        places.push(Place {
            words: line.split(' ').map(str::to_owned).collect(),
            ..Place::default()
        });
    }
    for (variable, line) in [
        ("QUORLOCK_LOG", "status"),
        ("QUORLOCK_HANDLE", "release"),
        ("QUORLOCK_REDIS_SERVER", "testbed -- true"),
        ("TZ", "run --once-per=day job -- true"),
    ] {
        places.push(Place {
            variable: Some(variable.into()),
            words: line.split(' ').map(str::to_owned).collect(),
            ..Place::default()
        });
    }
    places.push(Place {
        setting: Some("VALUE".into()),
        words: vec!["status".into()],
        ..Place::default()
    });
    places
}

/// Returns the tool's exit code and all that it prints. The only node is a closed port.
async fn outcome_with(place: &Place, value: &str) -> (Option<i32>, String) {
    keep_default_connect_timeout();
    let directory = tempfile::tempdir().unwrap();
    let description = format!("{place:?}");
    let mut node = nowhere();
    let mut settings = vec![("connect-timeout", "100ms"), ("wait", "100ms")];
    // Some options count only for a certain kind of node.
    if description.contains("tls-") {
        node = node.replace("redis", "rediss");
        let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        fs::write(
            directory.path().join("pem"),
            own.cert.pem() + &own.signing_key.serialize_pem(),
        )
        .unwrap();
        settings.extend(["tls-ca", "tls-cert", "tls-key"].map(|key| (key, "pem")));
    } else if description.contains("sentinel-") {
        node = node.replace("redis", "redis-sentinel") + "?sentinelServiceName=m";
    }
    settings.push(("node", &node));
    if let Some(setting) = &place.setting {
        settings.retain(|(key, _)| key != setting);
        settings.push((if setting == "VALUE" { value } else { setting }, value));
    }
    let settings = settings
        .iter()
        .map(|(key, value)| format!("{key:?} = {value:?}\n"));
    fs::write(directory.path().join("config.toml"), String::from_iter(settings)).unwrap();
    let mut command = set(&[], &[("QUORLOCK_CONFIG", "config.toml")], &[]);
    command
        .args(place.words.iter().map(|word| word.replace("VALUE", value)))
        .env_remove("QUORLOCK_NODES")
        .envs(place.variable.iter().map(|variable| (variable, value)))
        .current_dir(&directory);
    let output = finish(command).await;
    (output.status.code(), text(&output.stdout) + &text(&output.stderr))
}

/// Each secret is a test of its own, because each starts hundreds of processes.
async fn assert_no_error_quotes(value: &str) {
    let places = places().await;
    assert!(places.len() > 150, "only {} places were found", places.len());
    let outcomes = stream::iter(&places).map(async |place| (place, outcome_with(place, value).await));
    let outcomes: Vec<_> = outcomes.buffer_unordered(4).collect().await;
    let words = |text: &str| text.to_lowercase().replace(['-', '_'], " ");
    let (mut rejections, mut wrong) = (0, Vec::new());
    for (place, (code, output)) in &outcomes {
        let is_rejected = *code == Some(2);
        rejections += usize::from(is_rejected);
        // A command line that fails for another reason would prove nothing.
        let is_named = place
            .option
            .iter()
            .all(|option| words(output).contains(&words(option)));
        if words(output).contains(&words(SECRET)) || (is_rejected && !is_named) {
            wrong.push(format!("{place:?}: {output}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(
        rejections > places.len() * 3 / 4,
        "{rejections} of {}",
        places.len()
    );
}

#[tokio::test]
async fn no_error_quotes_a_plain_password() {
    // After the digit, a parser of durations takes the password for a unit.
    assert_no_error_quotes(&format!("7{SECRET}")).await;
}

#[tokio::test]
async fn no_error_quotes_a_url_with_a_password() {
    let url = nowhere().replace("//", &format!("//app:1#{SECRET},{SECRET}=?@"));
    assert_no_error_quotes(&url).await;
}

#[tokio::test]
async fn no_error_quotes_a_private_key() {
    let body = format!("MIGH{SECRET}/{SECRET}\n").repeat(3);
    assert_no_error_quotes(&format!(
        "-----BEGIN PRIVATE KEY-----\n{body}-----END PRIVATE KEY-----\n"
    ))
    .await;
}

#[tokio::test]
async fn no_error_of_the_library_quotes_a_password() {
    let testbed = || Testbed::builder().nodes(1);
    let mut errors: Vec<Box<dyn Error>> = vec![
        Redlock::connect([SECRET]).await.unwrap_err().into(),
        SECRET.parse::<AddressMap>().unwrap_err().into(),
        Calendar::new(CalendarUnit::Day, SECRET).unwrap_err().into(),
    ];
    for builder in [
        testbed().server(SECRET),
        testbed().tls(SECRET, SECRET, SECRET),
        testbed().arg("tls-key-file", SECRET),
    ] {
        errors.push(builder.start().await.unwrap_err().into());
    }
    for error in errors {
        assert!(!format!("{error} {error:?}").contains(SECRET), "{error:?}");
    }
}

/// The PEM parser's own errors quote lines of the file, as text or as lists of bytes.
#[cfg(feature = "tls")]
#[test]
fn no_error_quotes_a_damaged_key() {
    use quorlock::{NodeConfig, TlsOptions};

    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let (certificate, key) = (own.cert.pem(), own.signing_key.serialize_pem());
    let piece = &key.lines().nth(2).unwrap()[..16];
    let as_bytes = format!("{:?}", piece.as_bytes()).replace(['[', ']'], "");
    for damaged in [
        key.replace('\n', " "),
        key.replace('\n', "\\n"),
        key.replacen('\n', "", 2),
        key.replace(piece, &format!("{piece}!")),
        key.replace("-----END", ""),
    ] {
        let trusting = TlsOptions::new().ca_pem(&*certificate);
        for options in [
            TlsOptions::new().ca_pem(&*damaged),
            trusting.client_pem(&*certificate, &*damaged),
        ] {
            let node = NodeConfig::from_url("rediss://127.0.0.1:1").unwrap();
            let error = node.with_tls(&options).unwrap_err();
            let output = format!("{error} {error:?} {options:?}");
            assert!(!output.contains(piece) && !output.contains(&as_bytes), "{output}");
        }
    }
}

#[tokio::test]
async fn names_of_locks_and_programs_are_quoted() {
    let (testbed, name) = (crate::one_node().await, "mailto:ops@example.org");
    let _holder = holder(&testbed.urls(), name).await;
    for (line, code) in [
        (format!("run -n {name} -- true"), 75),
        (format!("run {name}#fence -- true"), 2),
        (format!("run job -- {name}"), 127),
    ] {
        let error = crate::support::ends(&testbed.urls(), &line, code).await;
        assert!(error.contains(name), "{error}");
    }
}
