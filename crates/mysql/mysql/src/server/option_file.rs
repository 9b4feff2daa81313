//! Keeps a server's options off its command line, which every user of the host can read (rule M270).

#![expect(unsafe_code, reason = "a descriptor is handed over between fork and exec")]

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};

/// The server reads a longer line as several.
const LINE_BYTES_MAX: usize = 4094;

/// Gives a server these options, of the form `--NAME=VALUE`, in a file in memory. Later ones win, and it reads no other option
/// file. The command must have no argument yet.
///
/// # Errors
/// When the system has no memory or descriptor for the file.
pub fn pass_options(command: &mut Command, options: &[String]) -> io::Result<()> {
    let (text, left_over) = render(options);
    let mut file = File::from(memfd_create("sixfold-options", MemfdFlags::CLOEXEC)?);
    // The server ignores a file that everybody may write.
    file.set_permissions(std::fs::Permissions::from_mode(0o600))?;
    file.write_all(text.as_bytes())?;
    command.arg(format!("--defaults-file=/proc/self/fd/{}", file.as_raw_fd())).args(left_over);
    // SAFETY: the closure makes one system call.
    unsafe { command.pre_exec(move || Ok(fcntl_setfd(&file, FdFlags::empty())?)) };
    Ok(())
}

fn line(option: &str) -> Option<String> {
    let (name, value) = option.strip_prefix("--")?.split_once('=')?;
    let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let is_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte));
    Some(format!("{name}=\"{value}\"\n")).filter(|line| is_name && line.len() <= LINE_BYTES_MAX)
}

/// The file's text, and the options that are left for the command line.
fn render(options: &[String]) -> (String, Vec<String>) {
    let (mut text, mut left_over) = ("[mysqld]\n".to_owned(), Vec::<String>::new());
    for option in options {
        // The command line would win over a later line.
        left_over.retain(|earlier| earlier.split('=').next() != option.split('=').next());
        match line(option) {
            Some(line) => text += &line,
            None => left_over.push(option.clone()),
        }
    }
    (text, left_over)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn an_option_that_fits_on_no_line_keeps_its_place_in_the_order() {
        let long = |name: &str| format!("--{name}={}", "x".repeat(4096));
        let options = ["--a=1".to_owned(), long("a"), long("b"), "--b=".to_owned()];
        assert_eq!(render(&options), ("[mysqld]\na=\"1\"\nb=\"\"\n".to_owned(), vec![long("a")]));
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(270), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn mariadb_reads_any_value_as_it_was_given(value in "[an\"'\\\\#;=\\[ \t\r\né]{0,8}(x{4050})?") {
            let options = [format!("--a={value}"), "--b=".to_owned()];
            let mut reader = Command::new("my_print_defaults");
            pass_options(&mut reader, &options)?;
            let Ok(output) = reader.arg("mysqld").output() else {
                println!("skipped: my_print_defaults is not installed");
                return Ok(());
            };
            prop_assert_eq!(String::from_utf8_lossy(&output.stdout), options.join("\n") + "\n");
        }
    }
}
