//! Connections through the host's libpq, which is loaded on first use. So URLs, `.pgpass`, service files, TLS and every
//! authentication method work as in `psql`, for replication connections too, and the password stays in this process.

#![expect(unsafe_code, reason = "libpq is a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::os::fd::BorrowedFd;
use std::path::PathBuf;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use pgwal::Version;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use crate::context::Context;

const LIBRARY: &str = "libpq.so.5";
/// Values of `ExecStatusType`.
const EMPTY_QUERY: c_int = 0;
const COMMAND_OK: c_int = 1;
const TUPLES_OK: c_int = 2;
const COPY_OUT: c_int = 3;
const COPY_IN: c_int = 4;
const COPY_BOTH: c_int = 8;
/// `PQPING_NO_RESPONSE`.
const NO_RESPONSE: c_int = 2;
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Options that the user may override. A source that vanishes is noticed within half a minute.
const DEFAULTS: [(&str, &str); 4] = [
    ("connect_timeout", "20"),
    ("keepalives_idle", "10"),
    ("keepalives_interval", "5"),
    ("keepalives_count", "4"),
];

type Handle = *mut c_void;

/// `PQconninfoOption`.
#[repr(C)]
struct RawOption {
    keyword: *const c_char,
    defaults: [*const c_char; 2],
    value: *const c_char,
    display: [*const c_char; 2],
    display_size: c_int,
}

macro_rules! api {
    ($($field:ident = $symbol:literal: fn($($argument:ty),*) -> $result:ty;)*) => {
        struct Api {
            $($field: unsafe extern "C" fn($($argument),*) -> $result,)*
        }

        impl Api {
            fn open(path: &CStr) -> Option<Api> {
                // SAFETY: the library is never unloaded, and each signature is the one in `libpq-fe.h`.
                unsafe {
                    let library = libc::dlopen(path.as_ptr(), libc::RTLD_NOW | libc::RTLD_LOCAL);
                    if library.is_null() {
                        return None;
                    }
                    Some(Api {$($field: std::mem::transmute::<Handle, Option<unsafe extern "C" fn($($argument),*) -> $result>>(
                        libc::dlsym(library, $symbol.as_ptr())
                    )?,)*})
                }
            }
        }
    };
}

api! {
    parse = c"PQconninfoParse": fn(*const c_char, *mut *mut c_char) -> *mut RawOption;
    free_options = c"PQconninfoFree": fn(*mut RawOption) -> ();
    connect = c"PQconnectdbParams": fn(*const *const c_char, *const *const c_char, c_int) -> Handle;
    ping = c"PQpingParams": fn(*const *const c_char, *const *const c_char, c_int) -> c_int;
    status = c"PQstatus": fn(Handle) -> c_int;
    error = c"PQerrorMessage": fn(Handle) -> *const c_char;
    finish = c"PQfinish": fn(Handle) -> ();
    socket = c"PQsocket": fn(Handle) -> c_int;
    send = c"PQsendQuery": fn(Handle, *const c_char) -> c_int;
    consume = c"PQconsumeInput": fn(Handle) -> c_int;
    is_busy = c"PQisBusy": fn(Handle) -> c_int;
    result = c"PQgetResult": fn(Handle) -> Handle;
    result_status = c"PQresultStatus": fn(Handle) -> c_int;
    rows = c"PQntuples": fn(Handle) -> c_int;
    fields = c"PQnfields": fn(Handle) -> c_int;
    value = c"PQgetvalue": fn(Handle, c_int, c_int) -> *const c_char;
    clear = c"PQclear": fn(Handle) -> ();
    get_copy = c"PQgetCopyData": fn(Handle, *mut *mut c_char, c_int) -> c_int;
    put_copy = c"PQputCopyData": fn(Handle, *const c_char, c_int) -> c_int;
    end_copy = c"PQputCopyEnd": fn(Handle, *const c_char) -> c_int;
    options = c"PQconninfo": fn(Handle) -> *mut RawOption;
    host = c"PQhost": fn(Handle) -> *const c_char;
    port = c"PQport": fn(Handle) -> *const c_char;
    password = c"PQpass": fn(Handle) -> *const c_char;
    used_password = c"PQconnectionUsedPassword": fn(Handle) -> c_int;
    flush = c"PQflush": fn(Handle) -> c_int;
    free = c"PQfreemem": fn(Handle) -> ();
}

/// The system's libpq, or else the one beside PostgreSQL's programs.
fn api(context: &Context) -> anyhow::Result<&'static Api> {
    static API: OnceLock<Option<Api>> = OnceLock::new();
    let api = API.get_or_init(|| {
        let beside = Version::ALL.iter().copied().filter_map(|version| {
            let bin = compute::server::programs::find(version, context.pg_bin.as_deref()).ok()?;
            Some(bin.join("../lib").join(LIBRARY))
        });
        let mut paths = std::iter::once(PathBuf::from(LIBRARY)).chain(beside);
        paths.find_map(|path| {
            Api::open(&CString::new(path.into_os_string().into_encoded_bytes()).ok()?)
        })
    });
    api.as_ref()
        .context("cannot load libpq.so.5; install it (Debian, Ubuntu: `apt-get install libpq5`)")
}

/// # Safety
/// `pointer` is null or a C string.
unsafe fn text(pointer: *const c_char) -> String {
    if pointer.is_null() {
        return String::new();
    }
    // SAFETY: by this function's contract.
    unsafe { CStr::from_ptr(pointer) }.to_string_lossy().into_owned()
}

/// The options that have a value.
///
/// # Safety
/// `first` is an array from libpq, which ends with a null keyword. It is freed.
unsafe fn take_options(api: &Api, first: *mut RawOption) -> Vec<(String, String)> {
    // SAFETY: by this function's contract.
    unsafe {
        let all =
            (0..).map(|index| &*first.add(index)).take_while(|option| !option.keyword.is_null());
        let set = all.filter(|option| !option.value.is_null());
        let options = set.map(|option| (text(option.keyword), text(option.value))).collect();
        (api.free_options)(first);
        options
    }
}

/// A failure of the connection or of a statement, in libpq's words.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct SourceError(pub String);

/// Where and how to connect. It has no `Debug`, as it may hold a password.
pub(crate) struct Options(Vec<(String, String)>);

impl Options {
    pub fn of(options: &[(&str, &str)]) -> Options {
        Options(
            options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(),
        )
    }

    /// Parses a URL or a connection string. No error quotes it.
    pub fn parse(context: &Context, given: &str) -> anyhow::Result<Options> {
        const INVALID: &str = "--from is not a valid connection URL; write postgres://USER@HOST:PORT/DATABASE, \
            percent-encode special characters, and put the password into PGPASSWORD or ~/.pgpass";
        let (api, terminated) = (api(context)?, CString::new(given).context(INVALID)?);
        let mut options: Vec<_> = DEFAULTS
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        // SAFETY: libpq returns null or such an array.
        unsafe {
            let first = (api.parse)(terminated.as_ptr(), null_mut());
            ensure!(!first.is_null(), INVALID);
            options.extend(take_options(api, first));
        }
        let mut options = Options(options);
        // An unencoded `@` or `/` in a password turns part of it into a host or port, which errors would show.
        let is_stray = |name| options.get(name).is_some_and(|value| value.contains('@'));
        let is_url = given.contains("://");
        ensure!(!is_url || !is_stray("host") && !is_stray("port") && !is_stray("dbname"), INVALID);
        let is_chosen = options.get("dbname").or(options.get("service")).is_some()
            || ["PGDATABASE", "PGSERVICE"].iter().any(|name| std::env::var_os(name).is_some());
        if !is_chosen {
            options.0.push(("dbname".to_owned(), "postgres".to_owned()));
        }
        Ok(options)
    }

    /// Whether no server answers at all. One that refuses the login is not down.
    pub fn is_down(&self, context: &Context) -> anyhow::Result<bool> {
        let api = api(context)?;
        // SAFETY: see `with_arrays`.
        self.with_arrays(
            &[],
            |names, values| unsafe { (api.ping)(names, values, 0) } == NO_RESPONSE,
        )
    }

    /// Calls `call` with the names and the values, `overrides` last. Both arrays end with null, and are valid during the call.
    fn with_arrays<T>(
        &self,
        overrides: &[(&str, &str)],
        call: impl FnOnce(*const *const c_char, *const *const c_char) -> T,
    ) -> anyhow::Result<T> {
        let given = self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let pairs = given.chain(overrides.iter().copied());
        let pairs = pairs.map(|(name, value)| Ok((CString::new(name)?, CString::new(value)?)));
        let pairs: Vec<(CString, CString)> = pairs.collect::<anyhow::Result<_>>()?;
        let pointers = pairs.iter().map(|(name, value)| (name.as_ptr(), value.as_ptr()));
        let (names, values): (Vec<_>, Vec<_>) = pointers.chain([(null(), null())]).unzip();
        Ok(call(names.as_ptr(), values.as_ptr()))
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().rfind(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// How a connection was made, after service files, the environment and `.pgpass`. It has no `Debug` either.
pub(crate) struct Login {
    pub host: String,
    pub port: String,
    /// If the server has asked for one.
    pub password: Option<String>,
    options: Options,
}

impl Login {
    pub fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).filter(|value| !value.is_empty())
    }
}

/// One answer to a statement. A null field is empty.
pub(crate) enum Reply {
    Rows(Vec<Vec<String>>),
    Copy,
    Done,
}

/// What a connection in copy mode has received.
pub(crate) enum Received {
    Message(Message),
    Nothing,
    End,
}

/// A message in libpq's memory.
pub(crate) struct Message {
    api: &'static Api,
    start: *mut c_char,
    length: usize,
}

impl Message {
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: libpq allocated this many bytes, and they are ours until the message is dropped.
        unsafe { std::slice::from_raw_parts(self.start.cast(), self.length) }
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        // SAFETY: the buffer came from `PQgetCopyData` and is freed once.
        unsafe { (self.api.free)(self.start.cast()) }
    }
}

/// A connection. `handle` is valid until it is dropped, which is all that the calls below need.
pub(crate) struct Connection<'a> {
    context: &'a Context,
    api: &'static Api,
    handle: Handle,
}

impl<'a> Connection<'a> {
    /// Connects; `overrides` come after the user's options.
    pub fn open(
        context: &'a Context,
        options: &Options,
        overrides: &[(&str, &str)],
    ) -> anyhow::Result<Connection<'a>> {
        let api = api(context)?;
        // SAFETY: see `Options::with_arrays`.
        let connect = |names, values| unsafe { (api.connect)(names, values, 0) };
        let handle = options.with_arrays(overrides, connect)?;
        let connection = Connection { context, api, handle };
        // SAFETY: these functions also accept a null handle.
        connection.check(unsafe { (api.status)(handle) } == 0)?;
        Ok(connection)
    }

    fn check(&self, is_fine: bool) -> anyhow::Result<()> {
        if is_fine {
            return Ok(());
        }
        // SAFETY: see the type.
        let said = unsafe { text((self.api.error)(self.handle)) };
        bail!(SourceError(said.split_whitespace().collect::<Vec<_>>().join(" ")))
    }

    pub fn is_broken(&self) -> bool {
        // SAFETY: see the type.
        unsafe { (self.api.status)(self.handle) != 0 }
    }

    pub fn login(&self) -> Login {
        let (api, handle) = (self.api, self.handle);
        // SAFETY: see the type. The array of options is null only without memory.
        unsafe {
            let options = (api.options)(handle);
            Login {
                host: text((api.host)(handle)),
                port: text((api.port)(handle)),
                password: ((api.used_password)(handle) == 1).then(|| text((api.password)(handle))),
                options: Options(if options.is_null() {
                    Vec::new()
                } else {
                    take_options(api, options)
                }),
            }
        }
    }

    /// Waits up to `timeout` for input, and has libpq read it.
    fn wait(&mut self, timeout: Duration) -> anyhow::Result<()> {
        // SAFETY: see the type.
        let socket = unsafe { (self.api.socket)(self.handle) };
        self.check(socket >= 0)?;
        // SAFETY: the socket stays open until libpq is called again.
        let socket = unsafe { BorrowedFd::borrow_raw(socket) };
        match poll(&mut [PollFd::new(&socket, PollFlags::IN)], Some(&Timespec::try_from(timeout)?))
        {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error).context("cannot wait for the source"),
        }
        // SAFETY: see the type.
        self.check(unsafe { (self.api.consume)(self.handle) } == 1)
    }

    /// Sends statements, whose answers [`Connection::reply`] returns.
    pub fn send(&mut self, statements: &str) -> anyhow::Result<()> {
        let statements = CString::new(statements)?;
        // SAFETY: see the type.
        self.check(unsafe { (self.api.send)(self.handle, statements.as_ptr()) } == 1)
    }

    /// Whether the next answer is there, after up to `timeout`.
    pub fn is_answered(&mut self, timeout: Duration) -> anyhow::Result<bool> {
        // SAFETY: see the type.
        let is_busy = |this: &Self| unsafe { (this.api.is_busy)(this.handle) } == 1;
        if is_busy(self) {
            self.wait(timeout)?;
        }
        Ok(!is_busy(self))
    }

    /// The next answer; `None` after the last.
    pub fn reply(&mut self) -> anyhow::Result<Option<Reply>> {
        let api = self.api;
        // SAFETY: see the type.
        while unsafe { (api.is_busy)(self.handle) } == 1 {
            self.context.check_interrupt()?;
            self.wait(POLL_EVERY)?;
        }
        // SAFETY: rows and fields are within the result's bounds, and it is cleared after they were copied.
        let reply = unsafe {
            let result = (api.result)(self.handle);
            if result.is_null() {
                return Ok(None);
            }
            let row = |row| -> Vec<String> {
                (0..(api.fields)(result))
                    .map(|field| text((api.value)(result, row, field)))
                    .collect()
            };
            let reply = match (api.result_status)(result) {
                EMPTY_QUERY | COMMAND_OK => Some(Reply::Done),
                TUPLES_OK => Some(Reply::Rows((0..(api.rows)(result)).map(row).collect())),
                COPY_OUT | COPY_IN | COPY_BOTH => Some(Reply::Copy),
                _ => None,
            };
            (api.clear)(result);
            reply
        };
        self.check(reply.is_some()).map(|()| reply)
    }

    /// Runs statements and returns the rows of the last one that has any.
    pub fn query(&mut self, statements: &str) -> anyhow::Result<Vec<Vec<String>>> {
        self.send(statements)?;
        self.last_rows()
    }

    /// The same for statements that were sent. If one fails, the connection can be used again.
    pub fn last_rows(&mut self) -> anyhow::Result<Vec<Vec<String>>> {
        let mut last = Vec::new();
        loop {
            match self.reply() {
                Ok(Some(Reply::Rows(rows))) => last = rows,
                Ok(Some(Reply::Done)) => {}
                Ok(Some(Reply::Copy)) => bail!("the source answered a query with a copy"),
                Ok(None) => return Ok(last),
                Err(error) => {
                    if error.is::<SourceError>() {
                        self.reply().ok(); // the end of the answers
                    }
                    return Err(error);
                }
            }
        }
    }

    /// The first `N` fields of the first row.
    pub fn row<const N: usize>(&mut self, statements: &str) -> anyhow::Result<[String; N]> {
        first_row(self.query(statements)?)
    }

    /// The next message of a copy, waiting up to `timeout` for it.
    pub fn receive(&mut self, timeout: Duration) -> anyhow::Result<Received> {
        for is_last in [false, true] {
            let mut start = null_mut();
            // SAFETY: see the type.
            let length = unsafe { (self.api.get_copy)(self.handle, &raw mut start, 1) };
            self.check(length >= -1)?;
            match usize::try_from(length) {
                Err(_) => return Ok(Received::End),
                Ok(0) if is_last => {}
                Ok(0) => self.wait(timeout)?,
                Ok(length) => {
                    return Ok(Received::Message(Message { api: self.api, start, length }));
                }
            }
        }
        Ok(Received::Nothing)
    }

    /// Ends a copy to the server, whose answer follows.
    pub fn end_copy(&mut self) -> anyhow::Result<()> {
        // SAFETY: see the type.
        self.check(unsafe { (self.api.end_copy)(self.handle, null()) } == 1)
    }

    /// Sends a message of a copy.
    pub fn put(&mut self, message: &[u8]) -> anyhow::Result<()> {
        let (api, length) = (self.api, c_int::try_from(message.len())?);
        // SAFETY: see the type; libpq copies the message.
        self.check(unsafe {
            (api.put_copy)(self.handle, message.as_ptr().cast(), length) == 1
                && (api.flush)(self.handle) == 0
        })
    }
}

impl Drop for Connection<'_> {
    fn drop(&mut self) {
        // SAFETY: the handle is not used again.
        unsafe { (self.api.finish)(self.handle) }
    }
}

/// The first `N` fields of the first row.
pub(crate) fn first_row<const N: usize>(rows: Vec<Vec<String>>) -> anyhow::Result<[String; N]> {
    let mut row = rows.into_iter().next().unwrap_or_default();
    row.truncate(N);
    row.try_into().ok().context("the source's answer has too few fields")
}
