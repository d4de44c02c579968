//! Names that lead to several addresses, to none, or from one server to another.
//!
//! Each test starts itself again in a mount namespace with its own hosts file. No name server is asked.

mod exchanged;
mod masters;
mod moving;
pub(crate) mod network;
mod outage;
mod several;

use std::ffi::OsStr;
use std::process::Command;
use std::{env, fs};

const INSIDE: &str = "QUORLOCK_HOSTS_ARE_OURS";

/// Makes a test of each function.
macro_rules! with_own_hosts {
    ($($name:ident),* $(,)?) => {
        $(
            mod $name {
                #[test]
                #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
                fn it_needs_namespaces() {
                    $crate::addresses::run(super::$name());
                }
            }
        )*
    };
}
use with_own_hosts;

fn run(work: impl Future<Output = ()>) {
    if env::var_os(INSIDE).is_none() {
        return go_inside();
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(work);
}

/// Runs this test again with its own hosts file.
fn go_inside() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("hosts"), "").unwrap();
    fs::write(folder.path().join("nsswitch.conf"), "hosts: files\n").unwrap();
    let mount =
        "set -e; for file in hosts nsswitch.conf; do mount --bind \"$0/$file\" /etc/$file; done; exec \"$@\"";
    let inside = |options: &[&str], program: &OsStr| {
        let mut command = Command::new("unshare");
        command.args(options).args(["/bin/sh", "-c", mount]);
        command.arg(folder.path()).arg(program).env(INSIDE, "1");
        command
    };
    let is_allowed = |options: &&&[&str]| {
        let tried = inside(options, "true".as_ref()).output();
        tried.is_ok_and(|tried| tried.status.success())
    };
    let options: [&[&str]; 2] = [&["--mount"], &["--mount", "--map-root-user"]];
    let options = options.iter().find(is_allowed);
    let options = options.expect("namespaces are not allowed here: run as root, or allow them to users");
    crate::own_process::rerun(&mut inside(options, env::current_exe().unwrap().as_os_str()));
}
