//! Reads a page's transcripts: its `console` blocks, and the comments `cluster:`, `run:`, `wait:` and `fails`.

use std::io::Write as _;
use std::ops::Range;
use std::process::{self, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag};

/// The language of a fenced block that is a transcript.
pub const LANGUAGE: &str = "console";

/// What a page runs. It begins with the step that starts its cluster, if it has one.
#[derive(Debug, PartialEq, Eq)]
pub struct Script {
    pub steps: Vec<Step>,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// A hidden command, which must succeed.
    Run { line: usize, text: String },
    /// A hidden command, which is repeated until it succeeds.
    Wait { line: usize, text: String },
    /// A `console` block. If it `fails`, at least one of its commands must.
    Block { line: usize, fails: bool, commands: Vec<Command> },
}

/// A command that the reader sees.
#[derive(Debug, PartialEq, Eq)]
pub struct Command {
    pub line: usize,
    pub text: String,
    /// What the page shows below the command, without empty lines at the end.
    pub output: Vec<String>,
    /// The indentation of its block, as in a list.
    indent: usize,
}

impl Command {
    /// The indexes of the page's lines that have the output.
    fn output_lines(&self) -> Range<usize> {
        let start = self.line - 1 + self.text.lines().count();
        start..start + self.output.len()
    }
}

impl Script {
    /// Errors begin with the number of their line.
    pub fn parse(source: &str) -> Result<Script> {
        let (mut steps, mut cluster, mut fails) = (Vec::new(), None, None);
        for (event, range) in Parser::new_ext(source, Options::ENABLE_TABLES).into_offset_iter() {
            let line = 1 + source[..range.start].matches('\n').count();
            match event {
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language)))
                    if &*language == LANGUAGE =>
                {
                    let indent = source[..range.start].rsplit('\n').next().map_or(0, str::len);
                    let commands = commands(&source[range], line, indent)?;
                    steps.push(Step::Block { line, fails: fails.take().is_some(), commands });
                }
                Event::Start(Tag::HtmlBlock) | Event::InlineHtml(_) => {
                    match directive(&source[range]) {
                        None => {}
                        Some(("fails", "")) => fails = Some(line),
                        Some(("run", text)) => steps.push(Step::Run { line, text: text.into() }),
                        Some(("wait", text)) => steps.push(Step::Wait { line, text: text.into() }),
                        Some(("cluster", options)) => {
                            let is_first = cluster.replace((line, options)).is_none();
                            ensure!(is_first, "{line}: a page has only one `cluster:`");
                        }
                        Some((name, _)) => bail!("{line}: unknown comment `{name}`"),
                    }
                }
                Event::Start(_) if fails.is_some() => break,
                _ => {}
            }
        }
        if let Some(line) = fails {
            bail!("{line}: `fails` must come right before a console block");
        }
        let (line, options) = cluster.unwrap_or((1, ""));
        if !steps.is_empty() && options != "none" {
            let text = format!("sixfold dev up {options}").trim_end().to_owned();
            steps.insert(0, Step::Run { line, text });
        }
        Ok(Script { steps })
    }

    /// The commands that the reader sees.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.steps.iter().flat_map(|step| match step {
            Step::Block { commands, .. } => commands.as_slice(),
            Step::Run { .. } | Step::Wait { .. } => &[],
        })
    }

    /// The lines of all commands, hidden ones too. A line that ends in a backslash is joined with the next.
    pub fn command_lines(&self) -> Vec<(usize, String)> {
        let hidden = self.steps.iter().filter_map(|step| match step {
            Step::Run { line, text } | Step::Wait { line, text } => Some((*line, text)),
            Step::Block { .. } => None,
        });
        let mut lines = Vec::new();
        for (line, text) in self.commands().map(|shown| (shown.line, &shown.text)).chain(hidden) {
            lines.extend(text.replace("\\\n", "").lines().map(|part| (line, part.to_owned())));
        }
        lines
    }
}

/// The name and the argument of a comment that is one word, or whose first word ends in a colon.
fn directive(html: &str) -> Option<(&str, &str)> {
    let comment = html.trim_start().strip_prefix("<!--")?.split_once("-->")?.0.trim();
    let (name, argument) = comment.split_once(':').unwrap_or((comment, ""));
    let is_word = !name.is_empty() && name.chars().all(|letter| letter.is_ascii_lowercase());
    is_word.then_some((name, argument.trim()))
}

/// The commands of a block, given with its fences, whose first is on `fence_line`.
fn commands(block: &str, fence_line: usize, indent: usize) -> Result<Vec<Command>> {
    let mut inner: Vec<_> = (fence_line..).zip(block.lines()).skip(1).collect();
    inner.pop();
    let mut lines = inner.into_iter().map(|(line, text)| (line, text.get(indent..).unwrap_or("")));
    let mut commands = Vec::<Command>::new();
    while let Some((line, text)) = lines.next() {
        let Some(first) = text.strip_prefix("$ ") else {
            let last = commands.last_mut();
            let last = last.with_context(|| format!("{line}: a console block begins with `$ `"))?;
            last.output.push(text.to_owned());
            continue;
        };
        let mut text = first.to_owned();
        while !is_complete(&text)? {
            let next = lines.next();
            let (_, next) =
                next.with_context(|| format!("{line}: bash cannot parse this command"))?;
            text = format!("{text}\n{next}");
        }
        commands.push(Command { line, text, output: Vec::new(), indent });
    }
    for Command { output, .. } in &mut commands {
        while output.pop_if(|last| last.trim().is_empty()).is_some() {}
    }
    Ok(commands)
}

/// Whether a command needs no further line. Bash only parses it, and complains of an open quote, loop or here-document.
fn is_complete(command: &str) -> Result<bool> {
    let mut bash = process::Command::new("bash");
    bash.arg("-n").env("LC_ALL", "C").stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut bash = bash.spawn().context("cannot run bash")?;
    bash.stdin.take().context("piped")?.write_all(format!("{command}\n").as_bytes())?;
    Ok(bash.wait_with_output()?.stderr.is_empty() && !command.ends_with('\\'))
}

/// The page with other outputs for these commands, which are in the page's order.
pub fn with_outputs(source: &str, changes: &[(&Command, Vec<String>)]) -> String {
    let mut lines: Vec<_> = source.lines().map(str::to_owned).collect();
    for (command, output) in changes.iter().rev() {
        let indented = |line: &String| (" ".repeat(command.indent) + line).trim_end().to_owned();
        lines.splice(command.output_lines(), output.iter().map(indented));
    }
    lines.join("\n") + "\n"
}

const PAGE: &str = r#"# Title
<!-- Any other comment: ignored. -->
<!-- run: true -->
<!-- cluster: --replicas 1 -->

```sh
$ not run
```

1. A step:

   <!-- fails -->
   ```console
   $ one \
       --more
   first

   second

   $ cat <<EOF
   $ text
   EOF
   $ echo 'two
   lines' # it's complete
   ```

<!-- wait: a | b -->
"#;

#[test]
fn a_page_is_read_into_steps() -> Result<()> {
    let command = |line, text: &str, output: &[&str]| {
        let output = output.iter().map(ToString::to_string).collect();
        Command { line, text: text.to_owned(), output, indent: 3 }
    };
    let commands = vec![
        command(14, "one \\\n    --more", &["first", "", "second"]),
        command(20, "cat <<EOF\n$ text\nEOF", &[]),
        command(23, "echo 'two\nlines' # it's complete", &[]),
    ];
    let expected = [
        Step::Run { line: 4, text: "sixfold dev up --replicas 1".to_owned() },
        Step::Run { line: 3, text: "true".to_owned() },
        Step::Block { line: 13, fails: true, commands },
        Step::Wait { line: 27, text: "a | b".to_owned() },
    ];
    assert_eq!(Script::parse(PAGE)?.steps, expected);
    assert_eq!(Script::parse(&PAGE.replace("--replicas 1", "none"))?.steps, expected[1..]);
    assert_eq!(Script::parse("```sh\ntrue\n```\n")?.steps, []);
    Ok(())
}

#[test]
fn new_outputs_leave_the_rest_of_the_page_alone() -> Result<()> {
    let script = Script::parse(PAGE)?;
    let outputs = [vec!["only".to_owned()], vec!["text".to_owned()]];
    let changes: Vec<_> = script.commands().zip(outputs).collect();
    let expected =
        PAGE.replace("first\n\n   second", "only").replace("   EOF\n", "   EOF\n   text\n");
    assert_eq!(with_outputs(PAGE, &changes), expected);
    Ok(())
}

#[test]
fn a_malformed_transcript_is_refused_with_its_line() {
    for (source, expected) in [
        ("```console\nsixfold status\n```", "2: a console block begins with `$ `"),
        ("```console\n$ echo 'open\n```", "2: bash cannot parse this command"),
        ("\n<!-- runs: true -->", "2: unknown comment `runs`"),
        ("<!-- cluster: none -->\n<!-- cluster: none -->", "2: a page has only one `cluster:`"),
        (
            "<!-- fails -->\n\nText\n\n```console\n$ false\n```",
            "1: `fails` must come right before a console block",
        ),
    ] {
        assert_eq!(Script::parse(source).expect_err(source).to_string(), expected);
    }
}
