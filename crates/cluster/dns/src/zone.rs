//! Answers one query from a table of names (rule Z1). Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;

use domain::base::iana::{Class, Opcode, OptRcode, Rcode, Rtype};
use domain::base::message_builder::{PushError, TreeCompressor};
use domain::base::name::FromStrError;
use domain::base::opt::Opt;
use domain::base::{Message, MessageBuilder, Name, Serial, ToName, Ttl};
use domain::rdata::{A, Aaaa, Ns, Soa, ZoneRecordData};

/// Of addresses and of denials.
const TTL: Ttl = Ttl::from_secs(2);
const NAME_SERVER_TTL: Ttl = Ttl::from_secs(60);
/// The SOA's timers are for secondary servers, of which there are none.
const UNUSED_TIMER: Ttl = Ttl::from_secs(3600);
const UDP_BYTES_PLAIN: u16 = 512;
/// With EDNS; small enough not to be fragmented.
const UDP_BYTES_MAX: u16 = 1232;

type OwnedName = Name<Vec<u8>>;
type Data = ZoneRecordData<Vec<u8>, OwnedName>;
type Record = (OwnedName, Ttl, Data);

/// Lower-case names without a final dot, and their addresses.
pub(crate) type Names = BTreeMap<String, Vec<IpAddr>>;

/// How a query arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
}

/// A response.
#[derive(Debug)]
pub(crate) struct Response {
    pub bytes: Vec<u8>,
    /// The name is in the domain, but unknown.
    pub is_miss: bool,
}

/// Everything that the server answers with.
#[derive(Clone, Debug)]
pub(crate) struct Zone {
    apex: OwnedName,
    servers: Vec<(OwnedName, IpAddr)>,
    /// Also the names that only have others below them, without addresses.
    names: BTreeMap<OwnedName, Vec<IpAddr>>,
    /// Whether a name that is not listed does not exist (rule Z4).
    is_complete: bool,
}

/// A response's content.
struct Sections {
    code: OptRcode,
    answers: Vec<Record>,
    authority: Vec<Record>,
    additional: Vec<Record>,
}

/// What a query says of EDNS (rule Z260).
#[derive(Default)]
struct Edns {
    /// From its first OPT record. The response has one only if the query has.
    options: Option<Options>,
    /// A record cannot be read, or an OPT record is misplaced, malformed or not the only one.
    is_malformed: bool,
}

#[derive(Clone, Copy)]
struct Options {
    udp_bytes: u16,
    version: u8,
    is_dnssec_ok: bool,
}

impl Edns {
    fn of(query: &Message<&[u8]>) -> Edns {
        let mut edns = Edns::default();
        let Ok((_, answer, authority, additional)) = query.sections() else {
            return Edns { is_malformed: true, ..edns };
        };
        for (section, is_additional) in [(answer, false), (authority, false), (additional, true)] {
            for record in section {
                let Ok(record) = record else { return Edns { is_malformed: true, ..edns } };
                if record.rtype() != Rtype::OPT {
                    continue;
                }
                edns.is_malformed |= edns.options.is_some()
                    || !is_additional
                    || !record.owner().is_root()
                    || record.to_record::<Opt<_>>().is_err();
                // An OPT record keeps these where others have a class and a TTL.
                let [_, version, flags, _] = record.ttl().as_secs().to_be_bytes();
                let (udp_bytes, is_dnssec_ok) = (record.class().to_int(), flags & 0x80 != 0);
                edns.options.get_or_insert(Options { udp_bytes, version, is_dnssec_ok });
            }
        }
        edns
    }
}

impl Sections {
    fn empty(code: OptRcode) -> Sections {
        Sections { code, answers: Vec::new(), authority: Vec::new(), additional: Vec::new() }
    }
}

fn address_data(address: IpAddr) -> (Rtype, Data) {
    match address {
        IpAddr::V4(address) => (Rtype::A, A::new(address).into()),
        IpAddr::V6(address) => (Rtype::AAAA, Aaaa::new(address).into()),
    }
}

impl Zone {
    /// A zone that knows only its name servers.
    pub fn new(apex: &str, servers: &[(String, IpAddr)]) -> Result<Zone, FromStrError> {
        let apex = Name::vec_from_str(apex)?;
        let names = BTreeMap::from([(apex.clone(), Vec::new())]);
        let mut zone = Zone { apex, servers: Vec::new(), names, is_complete: false };
        for (name, address) in servers {
            let name = Name::vec_from_str(name)?;
            zone.names.insert(name.clone(), vec![*address]);
            zone.servers.push((name, *address));
        }
        Ok(zone)
    }

    /// This zone with these names as well, and no others.
    pub fn with(&self, names: Names) -> Zone {
        let mut zone = Zone { is_complete: true, ..self.clone() };
        for (name, addresses) in names {
            let Ok(name) = Name::vec_from_str(&name) else { continue };
            // Resolvers take the denial of a name for the denial of all below it (RFC 8020).
            for parent in name.iter_suffixes().filter(|suffix| suffix.ends_with(&self.apex)) {
                zone.names.entry(parent.to_vec()).or_default();
            }
            zone.names.insert(name, addresses);
        }
        zone
    }

    /// The response to a message; none to a response, or to less than a header. `turn` chooses the first address.
    pub fn respond(&self, query: &[u8], transport: Transport, turn: usize) -> Option<Response> {
        let query = Message::from_octets(query).ok().filter(|query| !query.header().qr())?;
        let edns = Edns::of(&query);
        let mut sections = self.look_up(&query, &edns, turn);
        let is_miss = [OptRcode::NXDOMAIN, OptRcode::SERVFAIL].contains(&sections.code);
        let offered = edns.options.map_or(0, |options| options.udp_bytes);
        let limit = usize::from(offered.clamp(UDP_BYTES_PLAIN, UDP_BYTES_MAX));
        let mut bytes = encode(&query, &edns, &sections, false).ok()?;
        if transport == Transport::Udp && bytes.len() > limit {
            sections = Sections::empty(sections.code);
            bytes = encode(&query, &edns, &sections, true).ok()?;
        }
        Some(Response { bytes, is_miss })
    }

    fn look_up(&self, query: &Message<&[u8]>, edns: &Edns, turn: usize) -> Sections {
        if edns.is_malformed {
            return Sections::empty(OptRcode::FORMERR);
        }
        if edns.options.is_some_and(|options| options.version != 0) {
            return Sections::empty(OptRcode::BADVERS);
        }
        if query.header().opcode() != Opcode::QUERY {
            return Sections::empty(OptRcode::NOTIMP);
        }
        let Ok(question) = query.sole_question() else {
            return Sections::empty(OptRcode::FORMERR);
        };
        let (name, kind) = (question.qname().to_vec(), question.qtype());
        let is_transfer = [Rtype::AXFR, Rtype::IXFR].contains(&kind);
        if question.qclass() != Class::IN || is_transfer || !name.ends_with(&self.apex) {
            return Sections::empty(OptRcode::REFUSED);
        }
        let Some(addresses) = self.names.get(&name) else {
            if !self.is_complete {
                return Sections::empty(OptRcode::SERVFAIL);
            }
            return Sections { authority: self.soa(), ..Sections::empty(OptRcode::NXDOMAIN) };
        };
        let mut sections = Sections::empty(OptRcode::NOERROR);
        let is_wanted = |other: Rtype| kind == other || kind == Rtype::ANY;
        let records = addresses.iter().map(|address| address_data(*address));
        let records = records.filter(|(kind, _)| is_wanted(*kind));
        sections.answers.extend(records.map(|(_, data)| (name.clone(), TTL, data)));
        let first = turn.checked_rem(sections.answers.len()).unwrap_or(0);
        sections.answers.rotate_left(first);
        if name == self.apex && is_wanted(Rtype::SOA) {
            sections.answers = self.soa();
        } else if name == self.apex && kind == Rtype::NS {
            for (server, address) in &self.servers {
                let data = Ns::new(server.clone()).into();
                sections.answers.push((name.clone(), NAME_SERVER_TTL, data));
                sections.additional.push((server.clone(), TTL, address_data(*address).1));
            }
        }
        if sections.answers.is_empty() {
            sections.authority = self.soa();
        }
        sections
    }

    /// Its TTL and its last field say how long a denial may be cached.
    fn soa(&self) -> Vec<Record> {
        let primary = self.servers.first().map_or(&self.apex, |(name, _)| name).clone();
        let contact = Name::vec_from_str(&format!("hostmaster.{}", self.apex));
        let contact = contact.unwrap_or_else(|_| self.apex.clone());
        let soa =
            Soa::new(primary, contact, Serial(1), UNUSED_TIMER, UNUSED_TIMER, UNUSED_TIMER, TTL);
        vec![(self.apex.clone(), TTL, soa.into())]
    }
}

fn encode(
    query: &Message<&[u8]>,
    edns: &Edns,
    sections: &Sections,
    is_truncated: bool,
) -> Result<Vec<u8>, PushError> {
    let Ok(mut message) = MessageBuilder::from_target(TreeCompressor::new(Vec::new()));
    let header = message.header_mut();
    header.set_id(query.header().id());
    header.set_qr(true);
    header.set_opcode(query.header().opcode());
    header.set_rd(query.header().rd());
    header.set_aa([OptRcode::NOERROR, OptRcode::NXDOMAIN].contains(&sections.code));
    header.set_tc(is_truncated);
    header.set_rcode(Rcode::masked_from_int(sections.code.to_int().to_be_bytes()[1]));
    let mut message = message.question();
    if let Ok(question) = query.sole_question() {
        message.push(question)?;
    }
    let mut message = message.answer();
    sections.answers.iter().try_for_each(|record| message.push(record))?;
    let mut message = message.authority();
    sections.authority.iter().try_for_each(|record| message.push(record))?;
    let mut message = message.additional();
    sections.additional.iter().try_for_each(|record| message.push(record))?;
    if let Some(asked) = edns.options {
        message.opt(|options| {
            options.set_udp_payload_size(UDP_BYTES_MAX);
            options.set_dnssec_ok(asked.is_dnssec_ok);
            options.set_rcode(sections.code);
            Ok(())
        })?;
    }
    Ok(message.finish().into_target())
}

#[cfg(test)]
mod tests {
    use domain::rdata::AllRecordData;
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;
    use crate::probe::query;

    const WRITER: &str = "main.cluster.db.test";

    fn address(text: &str) -> IpAddr {
        text.parse().expect("an address")
    }

    fn bare() -> Zone {
        Zone::new("db.test", &[("ns1.db.test".to_owned(), address("10.0.0.1"))]).expect("valid")
    }

    fn zone() -> Zone {
        let writer = ["10.0.0.1", "10.0.0.2", "fd00::3"].map(address).to_vec();
        let many = (0..60).map(|last| IpAddr::from([10, 0, 1, last])).collect();
        bare().with(Names::from([(WRITER.to_owned(), writer), ("many.db.test".to_owned(), many)]))
    }

    fn send(zone: &Zone, query: &[u8], transport: Transport, turn: usize) -> Message<Vec<u8>> {
        let response = zone.respond(query, transport, turn).expect("a response");
        Message::from_octets(response.bytes).expect("a message")
    }

    fn ask(zone: &Zone, name: &str, kind: Rtype) -> Message<Vec<u8>> {
        send(zone, &query(name, kind).expect("a query"), Transport::Udp, 0)
    }

    fn answers(message: &Message<Vec<u8>>) -> Vec<String> {
        let records = message.answer().expect("a section").limit_to::<AllRecordData<_, _>>();
        records.map(|record| record.expect("a record").data().to_string()).collect()
    }

    #[test]
    fn a_name_has_its_addresses_in_any_case_and_in_turn() {
        let response = ask(&zone(), "MAIN.Cluster.db.TEST", Rtype::A);
        assert_eq!(answers(&response), ["10.0.0.1", "10.0.0.2"]);
        assert!(response.header().aa() && !response.header().ra());
        let echoed = response.sole_question().expect("a question").qname().to_string();
        assert_eq!(echoed, "MAIN.Cluster.db.TEST");
        assert_eq!(answers(&ask(&zone(), WRITER, Rtype::AAAA)), ["fd00::3"]);
        let next = send(&zone(), &query(WRITER, Rtype::A).expect("a query"), Transport::Udp, 1);
        assert_eq!(answers(&next), ["10.0.0.2", "10.0.0.1"]);
        assert_eq!(answers(&ask(&zone(), "db.test", Rtype::NS)), ["ns1.db.test."]);
    }

    #[test]
    fn a_denial_is_cached_briefly_and_spares_names_with_others_below_them() {
        for (name, kind, code) in [
            ("other.cluster.db.test", Rtype::A, Rcode::NXDOMAIN),
            ("cluster.db.test", Rtype::A, Rcode::NOERROR),
            (WRITER, Rtype::TXT, Rcode::NOERROR),
        ] {
            let response = ask(&zone(), name, kind);
            assert_eq!((response.header().rcode(), answers(&response).len()), (code, 0), "{name}");
            let mut authority = response.authority().expect("a section").limit_to::<Soa<_>>();
            let soa = authority.next().expect("an SOA").expect("valid");
            assert_eq!((soa.ttl(), soa.data().minimum()), (TTL, TTL));
        }
    }

    #[test]
    fn other_domains_and_transfers_are_refused_and_nothing_is_denied_before_it_is_known() {
        for (name, kind) in
            [("example.com", Rtype::A), ("xdb.test", Rtype::A), ("db.test", Rtype::AXFR)]
        {
            let header = ask(&zone(), name, kind).header();
            assert_eq!((header.rcode(), header.aa()), (Rcode::REFUSED, false), "{name}");
        }
        assert_eq!(ask(&bare(), WRITER, Rtype::A).header().rcode(), Rcode::SERVFAIL);
    }

    #[test]
    fn a_long_answer_needs_tcp() {
        assert!(ask(&zone(), "many.db.test", Rtype::A).header().tc());
        let query = query("many.db.test", Rtype::A).expect("a query");
        assert_eq!(answers(&send(&zone(), &query, Transport::Tcp, 0)).len(), 60);
    }

    /// An OPT record with this owner, these four bytes for its TTL, and this data.
    fn opt(owner: &[u8], ttl: [u8; 4], data: &[u8]) -> Vec<u8> {
        [owner, &[0, 41, 4, 208], &ttl, &[0, data.len() as u8], data].concat()
    }

    /// Asks with these additional records. Returns the code, and the TTL and the data's length of the response's OPT record.
    fn ask_with(name: &str, records: &[&[u8]]) -> (OptRcode, Vec<u8>) {
        let mut query = [query(name, Rtype::A).expect("a query"), records.concat()].concat();
        query[11] = records.len() as u8;
        let response = send(&zone(), &query, Transport::Udp, 0);
        assert_eq!(response.header_counts().arcount(), 1);
        let bytes = response.as_slice();
        (response.opt_rcode(), bytes[bytes.len() - 6..].to_vec())
    }

    #[test]
    fn the_do_bit_is_copied_and_unknown_flags_and_options_are_not() {
        let unknown = opt(b"\0", [0, 0, 0xff, 0xff], &[0xfd, 0xe9, 0, 1, 7]);
        assert_eq!(ask_with(WRITER, &[&unknown]), (OptRcode::NOERROR, vec![0, 0, 0x80, 0, 0, 0]));
        assert_eq!(ask_with("example.com", &[&unknown]).1, [0, 0, 0x80, 0, 0, 0]);
        assert_eq!(ask_with(WRITER, &[&opt(b"\0", [0; 4], &[])]).1, [0; 6]);
        let newer = opt(b"\0", [0, 1, 0, 0], &[]);
        assert_eq!(ask_with(WRITER, &[&newer]), (OptRcode::BADVERS, vec![1, 0, 0, 0, 0, 0]));
        assert!(ask(&zone(), WRITER, Rtype::A).opt().is_none());
    }

    #[test]
    fn a_wrong_opt_record_gets_a_format_error_that_has_one() {
        let good = opt(b"\0", [0; 4], &[]);
        let (named, cut) = (opt(b"\x01a\0", [0; 4], &[]), opt(b"\0", [0; 4], &[0, 10, 0, 8, 1]));
        for records in
            [&[&good[..], &good[..]][..], &[&named[..]], &[&cut[..]], &[&good[..], &good[..5]]]
        {
            assert_eq!(ask_with(WRITER, records), (OptRcode::FORMERR, vec![0; 6]));
        }
    }

    proptest! {
        #![proptest_config(Config { cases: 4096, rng_seed: RngSeed::Fixed(1), ..Config::default() })]

        #[test]
        fn a_damaged_query_gets_a_short_response_that_gets_none(
            changes in prop::collection::vec((any::<usize>(), any::<u8>()), 0..4),
            tail in prop::collection::vec(any::<u8>(), 0..40),
            length in 0..100_usize,
        ) {
            let mut bytes = [query(WRITER, Rtype::A).expect("a query"), tail].concat();
            for (at, byte) in changes {
                let at = at % bytes.len();
                bytes[at] = byte;
            }
            bytes.truncate(length);
            let zone = zone();
            if let Some(response) = zone.respond(&bytes, Transport::Udp, 0) {
                prop_assert_eq!(&response.bytes[..2], &bytes[..2]);
                prop_assert!(response.bytes.len() <= usize::from(UDP_BYTES_PLAIN));
                prop_assert!(zone.respond(&response.bytes, Transport::Udp, 0).is_none());
            }
        }
    }
}
