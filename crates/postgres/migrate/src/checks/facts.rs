//! What a cluster's catalogs say that it needs from its host. The same queries run over a connection and in single-user
//! mode.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context as _;

use crate::programs::Programs;

/// Precedes the answer, which is hexadecimal so that it can be found in single-user mode's output.
const MARK: &str = "facts:";

/// Columns that were renamed between versions are read through `to_jsonb`.
const OF_CLUSTER: &str = "
    SELECT 'database', datname::text, '', '' FROM pg_database WHERE datallowconn AND datconnlimit <> -2
    UNION SELECT 'superuser', rolname::text, '', '' FROM pg_roles WHERE oid = 10
    UNION SELECT 'locale', unnest(ARRAY[datcollate, datctype])::text, '', '' FROM pg_database
    UNION SELECT 'collation', datlocprovider::text,
        CASE datlocprovider WHEN 'c' THEN datcollate ELSE coalesce(j->>'daticulocale', j->>'datlocale') END,
        coalesce(datcollversion, '') FROM pg_database d, to_jsonb(d) j
    UNION SELECT 'signed char', (hashchar((-1)::\"char\") = hashint4(-1))::text, '', ''
    UNION SELECT 'tablespace', spcname::text, '', '' FROM pg_tablespace WHERE oid >= 16384";

/// `pg_depend` leaves out built-in collations, of which `unicode` uses ICU.
const OF_DATABASE: &str = "
    SELECT 'extension', extname::text, extversion, current_database()::text FROM pg_extension
    UNION SELECT 'library', probin, '', current_database()::text FROM pg_proc
        WHERE prolang = 13 AND oid >= 16384 AND probin IS NOT NULL
    UNION SELECT 'collation', collprovider::text, coalesce(j->>'colliculocale', j->>'colllocale', collcollate),
        coalesce(collversion, '') FROM pg_collation c, to_jsonb(c) j WHERE collprovider IN ('c', 'i')
        AND c.oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
            UNION SELECT attcollation FROM pg_attribute)
    UNION SELECT 'subscription', subname::text, '', '' FROM pg_subscription JOIN pg_database d ON d.oid = subdbid
        WHERE subenabled AND datname = current_database()
    UNION SELECT 'trigram index', current_database() || '.' || indexrelid::regclass, '', '' FROM pg_index
        JOIN pg_opclass c ON c.oid = ANY (indclass) WHERE opcname IN ('gin_trgm_ops', 'gist_trgm_ops')
    UNION SELECT 'unlogged', current_database() || '.' || oid::regclass, '', '' FROM pg_class
        WHERE relpersistence = 'u' AND relkind = 'r'";

/// A collation that the cluster uses.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Collation {
    /// `c` for the C library, `i` for ICU, `b` for PostgreSQL's own.
    pub provider: String,
    pub locale: String,
    /// The library version that its indexes were built with; empty if none is recorded.
    pub version: String,
}

/// See the module's description.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub superuser: String,
    pub databases: Vec<String>,
    pub locales: BTreeSet<String>,
    pub collations: BTreeSet<Collation>,
    /// Name and version, with a database that has it.
    pub extensions: BTreeMap<(String, String), String>,
    pub libraries: BTreeSet<String>,
    pub tablespaces: Vec<String>,
    pub subscriptions: Vec<String>,
    pub unlogged: Vec<String>,
    pub trigram_indexes: Vec<String>,
    /// Of C's `char` in the server that wrote the data. A data directory does not tell.
    pub is_char_signed: Option<bool>,
}

/// Runs one line of SQL and returns text that contains its answer, or `None` if the database cannot be inspected.
/// Without a name it may use any database.
pub(crate) type Query<'a> = &'a mut dyn FnMut(Option<&str>, &str) -> anyhow::Result<Option<String>>;

impl Facts {
    pub fn gather(query: Query<'_>) -> anyhow::Result<Facts> {
        let mut facts = Facts::default();
        facts.add(&query(None, &statement(OF_CLUSTER))?.unwrap_or_default())?;
        for database in facts.databases.clone() {
            let answer = query(Some(&database), &statement(OF_DATABASE));
            if let Some(answer) =
                answer.with_context(|| format!("cannot inspect database {database}"))?
            {
                facts.add(&answer)?;
            }
        }
        Ok(facts)
    }

    /// Inspects a data directory that may be written to, and needs only its system catalogs.
    pub fn of_copy(programs: &Programs<'_>, pgdata: &Path) -> anyhow::Result<Facts> {
        Facts::gather(&mut |database, statement| {
            programs.single_user(pgdata, database.unwrap_or("template0"), statement).map(Some)
        })
        .map(|facts| Facts { is_char_signed: None, ..facts })
    }

    pub fn add(&mut self, answer: &str) -> anyhow::Result<()> {
        let rows = decode(answer)
            .with_context(|| format!("unexpected answer from PostgreSQL: {answer}"))?;
        for [kind, name, second, third] in rows {
            match kind.as_str() {
                "database" => self.databases.push(name),
                "superuser" => self.superuser = name,
                "locale" => self.locales.extend([name]),
                "collation" => self.collations.extend([Collation {
                    provider: name,
                    locale: second,
                    version: third,
                }]),
                "extension" => self.extensions.extend([((name, second), third)]),
                "library" => self.libraries.extend([name]),
                "tablespace" => self.tablespaces.push(name),
                "subscription" => self.subscriptions.push(name),
                "trigram index" => self.trigram_indexes.push(name),
                "signed char" => self.is_char_signed = name.parse().ok(),
                _ => self.unlogged.push(name),
            }
        }
        Ok(())
    }
}

/// One line that answers a query of four text columns in the form that [`Facts::add`] reads.
pub(crate) fn statement(query: &str) -> String {
    format!(
        "SET LOCAL search_path = pg_catalog; SELECT '{MARK}' || encode(convert_to(\
         coalesce(json_agg(ARRAY[a, b, c, d] ORDER BY a, b), '[]')::text, 'UTF8'), 'hex') \
         FROM ({}) facts(a, b, c, d)",
        query.replace('\n', " ")
    )
}

/// The rows in the output of a [`statement`].
pub(crate) fn decode(answer: &str) -> Option<Vec<[String; 4]>> {
    let digits: Vec<u32> =
        answer.split_once(MARK)?.1.chars().map_while(|digit| digit.to_digit(16)).collect();
    let json: Vec<u8> =
        digits.as_chunks::<2>().0.iter().map(|pair| (pair[0] << 4 | pair[1]) as u8).collect();
    serde_json::from_slice(&json).ok()
}
