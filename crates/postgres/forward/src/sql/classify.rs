//! Guesses from key words where SQL text can run.
//!
//! Mistakes cost time, not correctness (F4): the writer can run anything, the replica refuses what needs the writer,
//! and both report what a statement has left behind.

use std::ops::Range;

use super::lexer::{Kind, Lexer, Token};
use super::parameters::Parameter;

/// A statement's first tokens are kept; enough for `BEGIN` with every option.
const HEAD_TOKENS: usize = 24;
/// How far the arguments of `set_config` are read.
const ARGUMENT_TOKENS: usize = 64;
/// More effects than this in one text are not tracked; the text pins its session instead.
const EFFECTS_MAX: usize = 1024;
/// PostgreSQL cuts identifiers off here.
pub(crate) const NAME_BYTES_MAX: usize = 63;

/// Words that make a query write or lock rows.
const WRITING_WORDS: &[&str] =
    &["insert", "update", "delete", "merge", "into", "create", "execute"];
/// Common functions and views that a replica would refuse.
const WRITER_FUNCTIONS: &[&str] = &[
    "nextval",
    "setval",
    "currval",
    "lastval",
    "pg_notify",
    "txid_current",
    "pg_current_xact_id",
    "pg_advisory_xact_lock",
    "pg_advisory_xact_lock_shared",
    "pg_try_advisory_xact_lock",
    "pg_try_advisory_xact_lock_shared",
    "lo_creat",
    "lo_create",
    "lo_from_bytea",
    "lo_import",
    "lo_put",
    "lo_unlink",
    "pg_backend_pid",
    "pg_stat_activity",
    "pg_locks",
];
/// Names whose use leaves state in one server's session.
const PINNING_NAMES: &[&str] = &[
    "pg_advisory_lock",
    "pg_advisory_lock_shared",
    "pg_try_advisory_lock",
    "pg_try_advisory_lock_shared",
    "setseed",
    "pg_temp",
];

/// Where text can run. Several statements together need the greatest of their targets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// It reads no data.
    #[default]
    Anywhere,
    /// On a replica that is new enough.
    Read,
    /// `BEGIN` without an access mode: on the writer, unless transactions are read-only by default.
    Begin,
    /// `DISCARD`: on the writer if the session has state there.
    Discard,
    /// On the writer.
    Writer,
}

/// What a statement with the command tag `SET`, `RESET` or `DEALLOCATE` does if it succeeds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing that outlasts the transaction.
    Transient,
    /// It changes these settings; none for `RESET ALL`.
    Set(Vec<String>),
    /// It drops this prepared statement.
    Deallocate(Vec<u8>),
}

/// What is known about the text of one `Query` or `Parse` message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Class {
    /// Where it can run.
    pub target: Target,
    /// It leaves state that cannot be copied to the other server.
    pub pins: bool,
    /// A failed run may leave something behind, so it must not be run again.
    pub runs_once: bool,
    /// It may start a copy or drop prepared statements, so later requests wait for its result.
    pub is_barrier: bool,
    /// It begins a transaction.
    pub begins: bool,
    /// It is `DEALLOCATE ALL` or `DISCARD ALL`.
    pub drops_statements: bool,
    /// It mentions `synchronous_commit`.
    pub may_commit_asynchronously: bool,
    /// One for each `SET`, `RESET` and `DEALLOCATE name`, in order.
    pub effects: Vec<Effect>,
    /// Settings that it may change through `set_config`.
    pub configures: Vec<String>,
    /// The first statement that gives one of the forwarding settings an invalid value.
    pub invalid: Option<(Range<usize>, &'static Parameter)>,
}

/// Classifies any number of statements.
#[must_use]
pub fn classify(text: &[u8], standard_strings: bool) -> Class {
    let (mut class, mut lexer) = (Class::default(), Lexer::new(text, standard_strings));
    let (mut statement, mut depth) = (Statement::default(), 0_usize);
    while let Some(token) = lexer.next() {
        depth = (depth + usize::from(token.is("("))).saturating_sub(token.is(")").into());
        if depth == 0 && token.is(";") {
            std::mem::take(&mut statement).finish(&mut class);
        } else {
            statement.see(token, &lexer, &mut class);
        }
    }
    statement.finish(&mut class);
    if class.pins {
        class.target = Target::Writer;
    }
    class
}

/// A statement while it is being read.
#[derive(Default)]
struct Statement<'a> {
    head: Vec<Token<'a>>,
    last: Option<Token<'a>>,
    writes: bool,
    copies_out: bool,
}

impl<'a> Statement<'a> {
    fn begins_with(&self, words: &[&str]) -> bool {
        self.head.first().is_some_and(|first| first.is_any(words))
    }

    fn see(&mut self, token: Token<'a>, rest: &Lexer<'a>, class: &mut Class) {
        if token.kind == Kind::String && self.begins_with(&["do"]) {
            scan_block(token.text, class);
        }
        if token.kind != Kind::Symbol {
            self.see_name(&token, rest, class);
        }
        if self.head.len() < HEAD_TOKENS && !(self.head.is_empty() && token.is("(")) {
            self.head.push(token.clone());
        }
        self.last = Some(token);
    }

    fn see_name(&mut self, token: &Token<'a>, rest: &Lexer<'a>, class: &mut Class) {
        let follows = |words: &[&str]| self.last.as_ref().is_some_and(|last| last.is_any(words));
        let is_spelled = |name: &&str| token.text.eq_ignore_ascii_case(name.as_bytes());
        let is_named = |names: &[&str]| token.kind != Kind::String && names.iter().any(is_spelled);
        let is_temporary = token.is_any(&["temp", "temporary"])
            && (follows(&["create", "local", "global", "replace"])
                || follows(&["into"]) && !self.begins_with(&["insert"]));
        class.may_commit_asynchronously |= is_spelled(&"synchronous_commit");
        class.pins |= !self.begins_with(&["set"])
            && (is_temporary || is_named(PINNING_NAMES) || token.is("hold") && follows(&["with"]));
        if is_named(&["set_config"]) {
            set_config(rest.clone(), class);
        }
        let locks_rows = token.is_any(&["share", "key"]) && follows(&["for"]);
        let copies_out = token.is("stdout") && follows(&["to"]);
        self.writes |= locks_rows || token.is_any(WRITING_WORDS) || is_named(WRITER_FUNCTIONS);
        self.copies_out |= copies_out;
    }

    fn finish(self, class: &mut Class) {
        let Some((first, rest)) = self.head.split_first() else { return };
        let second = |words: &[&str]| rest.first().is_some_and(|token| token.is_any(words));
        let query = if self.writes { Target::Writer } else { Target::Read };
        let word = if first.kind == Kind::Word { first.text.to_ascii_lowercase() } else { vec![] };
        let target = match word.as_slice() {
            b"select" | b"with" | b"values" | b"table" | b"explain" | b"declare" => query,
            b"copy" if self.copies_out => query,
            b"copy" => {
                class.is_barrier = true;
                Target::Writer
            }
            b"show" | b"fetch" | b"move" | b"close" | b"unlisten" | b"savepoint" | b"release" => {
                Target::Anywhere
            }
            b"begin" | b"start" => {
                (class.runs_once, class.begins) = (true, true);
                begin(rest)
            }
            b"commit" | b"end" | b"rollback" | b"abort" => {
                class.runs_once = true;
                if second(&["prepared"]) { Target::Writer } else { Target::Anywhere }
            }
            b"set" | b"reset" => {
                let end = self.last.as_ref().map_or(0, |last| last.span.end);
                set(rest, first.span.start..end, class)
            }
            b"deallocate" => {
                (class.runs_once, class.is_barrier) = (true, true);
                match rest.last().filter(|name| !name.is("all")) {
                    Some(name) => add_effect(class, Effect::Deallocate(identifier(name))),
                    None => class.drops_statements = true,
                }
                Target::Anywhere
            }
            b"discard" => {
                (class.runs_once, class.is_barrier) = (true, true);
                class.drops_statements |= second(&["all"]);
                Target::Discard
            }
            b"prepare" if second(&["transaction"]) => Target::Writer,
            b"prepare" | b"listen" | b"load" => {
                class.pins = true;
                Target::Writer
            }
            _ => Target::Writer,
        };
        class.target = class.target.max(target);
    }
}

fn add_effect(class: &mut Class, effect: Effect) {
    match class.effects.len() < EFFECTS_MAX {
        true => class.effects.push(effect),
        false => class.pins = true,
    }
}

/// Looks for session state in the code of a `DO` block.
fn scan_block(code: &[u8], class: &mut Class) {
    let (mut lexer, mut block) = (Lexer::new(code, true), Statement::default());
    while let Some(token) = lexer.next() {
        let last = block.last.as_ref();
        let is_first =
            last.is_some_and(|last| last.is_any(&[";", "begin", "then", "else", "loop"]));
        let is_local = || lexer.clone().next().is_some_and(|next| next.is("local"));
        class.pins |=
            is_first && token.is_any(&["listen", "prepare", "set", "reset"]) && !is_local();
        block.see_name(&token, &lexer, class);
        block.last = Some(token);
    }
}

/// The target of `BEGIN` or `SET TRANSACTION` with these options.
fn begin(options: &[Token<'_>]) -> Target {
    let has = |word| options.iter().any(|token| token.is(word));
    match (has("serializable") || has("write"), has("only")) {
        (true, _) => Target::Writer,
        (false, true) => Target::Read,
        (false, false) => Target::Begin,
    }
}

/// Reads what follows `SET` or `RESET`.
fn set(mut rest: &[Token<'_>], span: Range<usize>, class: &mut Class) -> Target {
    let is_local = matches!(rest, [first, next, ..] if first.is("local") && !next.is("."));
    if let [first, next, ..] = rest
        && (is_local
            || first.is("session") && !next.is_any(&["authorization", "characteristics", "."]))
    {
        rest = &rest[1..];
    }
    let (name, after) = setting_name(rest);
    let second = |word| after.first().is_some_and(|token| token.is(word));
    let names: &[&str] = match name.as_str() {
        "constraints" => return Target::Anywhere,
        "transaction"
        | "transaction_isolation"
        | "transaction_read_only"
        | "transaction_deferrable" => {
            add_effect(class, Effect::Transient);
            return if begin(after) == Target::Writer { Target::Writer } else { Target::Read };
        }
        "all" => &[],
        "time" => &["timezone"],
        "names" => &["client_encoding"],
        "schema" => &["search_path"],
        "xml" => &["xmloption"],
        "session" if second("characteristics") => &[
            "default_transaction_isolation",
            "default_transaction_read_only",
            "default_transaction_deferrable",
        ],
        "session" => &["session_authorization"],
        name => &[name],
    };
    let is_lasting = !is_local && names.iter().all(|name| can_be_copied(name));
    class.pins |= !is_local && !is_lasting && !name.is_empty();
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    add_effect(class, if is_lasting { Effect::Set(names) } else { Effect::Transient });
    let Some(parameter) = Parameter::named(&name) else { return Target::Read };
    let is_valid = match after {
        [] => true,
        [_, value] => {
            value.is_any(&["default", "current"]) || parameter.parse(value.text).is_some()
        }
        _ => false,
    };
    if !is_valid {
        class.invalid.get_or_insert((span, parameter));
    }
    Target::Anywhere
}

/// The dotted name at the start of these tokens in lower case, and what follows it.
fn setting_name<'t, 'a>(mut rest: &'t [Token<'a>]) -> (String, &'t [Token<'a>]) {
    let mut name = String::new();
    while let [part, after @ ..] = rest
        && matches!(part.kind, Kind::Word | Kind::Quoted)
    {
        name += &String::from_utf8_lossy(&identifier(part)).to_ascii_lowercase();
        rest = after;
        let Some((_, after)) = rest.split_first().filter(|(dot, _)| dot.is(".")) else { break };
        name.push('.');
        rest = after;
    }
    (name, rest)
}

/// Whether a setting can be read on one server and set on the other. Its name then needs no escaping.
fn can_be_copied(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.$".contains(&byte);
    (1..=4 * NAME_BYTES_MAX).contains(&name.len()) && name != "seed" && name.bytes().all(is_plain)
}

/// The name that an identifier stands for.
fn identifier(token: &Token<'_>) -> Vec<u8> {
    let mut name = token.text.to_vec();
    match token.kind {
        Kind::Quoted => {
            let mut is_second = false;
            name.retain(|byte| {
                is_second = *byte == b'"' && !is_second;
                *byte != b'"' || is_second
            });
        }
        _ => name.make_ascii_lowercase(),
    }
    name.truncate(NAME_BYTES_MAX);
    name
}

/// Reads the arguments of a call of `set_config`.
fn set_config(mut rest: Lexer<'_>, class: &mut Class) {
    if !rest.next().is_some_and(|token| token.is("(")) {
        return;
    }
    let (mut depth, mut arguments) = (1_usize, Vec::new());
    // The next call ends the search, so that no text is read more than twice.
    let is_call = |token: &Token<'_>| token.text.eq_ignore_ascii_case(b"set_config");
    for token in rest.take(ARGUMENT_TOKENS).take_while(|token| !is_call(token)) {
        depth = depth + usize::from(token.is("(")) - usize::from(token.is(")"));
        if depth == 0 {
            break;
        }
        arguments.push(token);
    }
    if depth == 0 && matches!(&arguments[..], [.., comma, last] if comma.is(",") && last.is("true"))
    {
        return;
    }
    let name = match &arguments[..] {
        [name, next, ..] if name.kind == Kind::String && next.is_any(&[",", ":"]) => {
            String::from_utf8_lossy(name.text).to_ascii_lowercase()
        }
        _ => String::new(),
    };
    if name.starts_with("transaction_") && name != "transaction_timeout" {
        return;
    }
    match can_be_copied(&name) && class.configures.len() < EFFECTS_MAX {
        true => class.configures.push(name),
        false => class.pins = true,
    }
}
