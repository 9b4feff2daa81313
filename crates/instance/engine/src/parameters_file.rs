//! Keeps a daemon's parameters off its command line, which every user of the host can read.

use std::path::Path;
use std::process::Command;

use anyhow::Context as _;

/// Moves the `--set=` options of a `sixfold compute` into a private configuration file, in their order. The command
/// must have only arguments and variables so far.
///
/// # Errors
/// When the file cannot be written.
pub fn hide_parameters(command: &mut Command, file: &Path) -> anyhow::Result<()> {
    let (mut hidden, mut parameters) = (Command::new(command.get_program()), String::new());
    for argument in command.get_args() {
        if argument.as_encoded_bytes().starts_with(b"--set=") {
            let text = argument.to_str().context("a parameter's value must be UTF-8")?;
            parameters += &format!("  \"{}\",\n", escaped(&text["--set=".len()..]));
        } else {
            hidden.arg(argument);
        }
    }
    for (variable, value) in command.get_envs() {
        hidden.env_remove(variable).envs(value.map(|value| (variable, value)));
    }
    durable::replace(file, format!("set = [\n{parameters}]\n"))?;
    hidden.arg("--config").arg(file);
    *command = hidden;
    Ok(())
}

/// As in a string of TOML.
fn escaped(text: &str) -> String {
    let escape = |c: char| match c {
        '"' | '\\' => format!("\\{c}"),
        _ if c.is_control() => format!("\\u{:04X}", u32::from(c)),
        _ => c.to_string(),
    };
    text.chars().map(escape).collect()
}
