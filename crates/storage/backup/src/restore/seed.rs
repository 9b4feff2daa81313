//! Asks all nodes of a volume at once: to seed its segments, or where its pages are stored. Once a write quorum of
//! every group has answered, the other nodes are waited for only briefly; they are rebuilt from their peers.

use std::collections::BTreeMap;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, bail, ensure};
use link::{Client, LinkError, Party};
use registry::{FileUse, GroupInfo, Member, VolumeInfo, WithEngine};
use types::{GroupId, Holder, Lsn, MembershipEpoch, NodeId, PageKey, SegmentId};
use wire::{Message, PageAnswer, Peer, SegmentSpec, Speaker};

use super::Report;
use crate::source::Cluster;
use crate::time::Time;

/// Longest wait for a connection or a prompt answer.
const PROMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait for a node to seed its next segment.
const SEED_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the remaining nodes are waited for: to answer at all, and to seed. They wait at least as long again as
/// the quorum took.
const PROMPT_GRACE: Duration = Duration::from_millis(500);
const SEED_GRACE: Duration = Duration::from_secs(2);
const POLL_EVERY: Duration = Duration::from_millis(20);

/// What each node answered, or why it did not.
type Answers<T> = BTreeMap<NodeId, anyhow::Result<T>>;

/// How the command introduces itself to the nodes.
pub(super) fn party(volume: &VolumeInfo) -> Party {
    Party { cluster: volume.cluster, from: Speaker::Control, az: None, az_latency: Duration::ZERO }
}

/// Whether these answers suffice.
type IsEnough<'a, T> = &'a dyn Fn(&Answers<T>) -> bool;

/// Runs a task for each node. Tasks that are not waited for end by their timeouts.
fn gather<T: Send + 'static>(
    tasks: Vec<(NodeId, impl FnOnce() -> anyhow::Result<T> + Send + 'static)>,
    (is_enough, grace): (IsEnough<'_, T>, Duration),
    (phase, report): (&'static str, Report<'_>),
) -> anyhow::Result<Answers<T>> {
    let (sender, receiver) = sync_channel(tasks.len());
    let (mut answers, total, mut done) = (Answers::new(), tasks.len() as u64, 0);
    for (node, task) in tasks {
        let sender = sender.clone();
        answers.insert(node, Err(anyhow!("no answer in time")));
        thread::Builder::new().spawn(move || sender.send((node, task())).is_ok())?;
    }
    let (begun, mut deadline) = (Instant::now(), None);
    while done < total && deadline.is_none_or(|deadline| Instant::now() < deadline) {
        report(phase, done, total)?;
        if let Ok((node, answer)) = receiver.recv_timeout(POLL_EVERY) {
            answers.insert(node, answer);
            done += 1;
            if deadline.is_none() && is_enough(&answers) {
                deadline = Some(Instant::now() + grace.max(begun.elapsed()));
            }
        }
    }
    Ok(answers)
}

/// A group of which fewer than four members have succeeded.
fn short_group<'a>(
    volume: &'a VolumeInfo,
    has: &dyn Fn(NodeId, u32) -> bool,
) -> Option<&'a GroupInfo> {
    let count =
        |group: &GroupInfo| group.members.iter().filter(|of| has(of.node, group.id)).count();
    volume.groups.iter().find(|group| !quorum::can_write(count(group)))
}

/// Connections to a volume's nodes. A connection never spans a node's restart, so a request that is sent on one
/// cannot reach a node that has forgotten a later promise.
pub(super) struct Nodes(Answers<(Client, Message)>);

impl Nodes {
    /// Connects to every member, and sends it `first`.
    pub fn connect(
        volume: &VolumeInfo,
        first: &Message,
        report: Report<'_>,
    ) -> anyhow::Result<Nodes> {
        let members = volume.groups.iter().flat_map(|group| &group.members);
        let addresses: BTreeMap<_, _> = members.map(|of| (of.node, of.address.clone())).collect();
        let task = |(node, address): (NodeId, String)| {
            let (party, first) = (party(volume), first.clone());
            (node, move || {
                let mut client = Client::connect(node, &address, &party, PROMPT_TIMEOUT)?;
                let answer = client.call(&first)?;
                Ok((client, answer))
            })
        };
        let is_enough = |answers: &Answers<_>| {
            short_group(volume, &|node, _| answers.get(&node).is_some_and(Result::is_ok)).is_none()
        };
        let tasks = addresses.into_iter().map(task).collect();
        gather(tasks, (&is_enough, PROMPT_GRACE), ("contacting the storage nodes", report))
            .map(Nodes)
    }

    /// The answers to the first message.
    pub fn answers(&self) -> impl Iterator<Item = &Message> {
        self.0.values().flatten().map(|(_, answer)| answer)
    }

    /// The cluster without the nodes that have not answered, so that no request waits for one that hangs.
    pub fn answering<C: Cluster>(&self, cluster: C) -> impl Cluster {
        Answering { cluster, nodes: self }
    }

    /// Fails unless four members of every group have answered.
    pub fn check_quorum(&self, volume: &VolumeInfo) -> anyhow::Result<()> {
        let failure = |node| match self.0.get(&node) {
            Some(answer) => answer.as_ref().err().map(|error| format!("{error:#}")),
            None => Some("not connected".to_owned()),
        };
        refuse_short(volume, "answer", &|node, _| failure(node))
    }

    /// Sends each member the request for each of its segments. Returns the nodes that lack one afterwards, and why.
    pub fn seed(
        self,
        volume: &VolumeInfo,
        request: &dyn Fn(SegmentSpec) -> Message,
        report: Report<'_>,
    ) -> anyhow::Result<BTreeMap<NodeId, String>> {
        let (mut tasks, mut failed) = (Vec::new(), Answers::new());
        for (node, answer) in self.0 {
            let is_member = |group: &&GroupInfo| group.members.iter().any(|of| of.node == node);
            let own = volume.groups.iter().filter(is_member);
            let requests = own.map(|group| (group.id, request(spec(volume, group)))).collect();
            match answer {
                Ok((client, _)) => tasks.push((node, move || seed_node(client, requests))),
                Err(error) => drop(failed.insert(node, Err(error))),
            }
        }
        let failure =
            |answers: &Answers<BTreeMap<u32, String>>, node, group| match answers.get(&node) {
                Some(Ok(refusals)) => refusals.get(&group).cloned(),
                Some(Err(error)) => Some(format!("{error:#}")),
                None => Some("not connected".to_owned()),
            };
        let is_enough = |answers: &Answers<_>| {
            short_group(volume, &|node, group| failure(answers, node, group).is_none()).is_none()
        };
        let mut answers = gather(tasks, (&is_enough, SEED_GRACE), ("creating segments", report))?;
        answers.append(&mut failed);
        refuse_short(volume, "could create their copy", &|node, of| failure(&answers, node, of))?;
        let reason = |(node, answer): (NodeId, anyhow::Result<BTreeMap<u32, String>>)| match answer
        {
            Ok(refusals) => Some((node, refusals.into_values().next()?)),
            Err(error) => Some((node, format!("{error:#}"))),
        };
        Ok(answers.into_iter().filter_map(reason).collect())
    }
}

/// Has the members of group 0, which was just seeded, fetch the pages with these keys, and waits for the first.
/// Adds those that refuse to `lacking`, and fails unless a write quorum has served it (rule B27).
pub(super) fn read_first_pages(
    volume: &VolumeInfo,
    (keys, read_point): (&[PageKey], Lsn),
    lacking: &mut BTreeMap<NodeId, String>,
    report: Report<'_>,
) -> anyhow::Result<()> {
    let Some(group) = volume.groups.first().filter(|_| !keys.is_empty()) else { return Ok(()) };
    let segment = SegmentId { volume: volume.id, group: GroupId(group.id) };
    let complete_to = Lsn::ZERO;
    let read =
        |key: &PageKey| Message::ReadPages { segment, read_point, complete_to, keys: vec![*key] };
    let task = |member: &Member| {
        let (node, address, party) = (member.node, member.address.clone(), party(volume));
        let reads: Vec<Message> = keys.iter().map(read).collect();
        (node, move || read_first(Client::connect(node, &address, &party, PROMPT_TIMEOUT)?, &reads))
    };
    let seeded = group.members.iter().filter(|member| !lacking.contains_key(&member.node));
    let is_enough = |answers: &Answers<Option<String>>| {
        quorum::can_write(answers.values().flatten().filter(|refusal| refusal.is_none()).count())
    };
    let progress = ("reading the first pages", report);
    let answers = gather(seeded.map(task).collect(), (&is_enough, PROMPT_GRACE), progress)?;
    let mut late = BTreeMap::new();
    for (node, answer) in answers {
        match answer {
            Ok(refusal) => lacking.extend(refusal.map(|why| (node, why))),
            Err(error) => drop(late.insert(node, format!("{error:#}"))),
        }
    }
    let failure =
        |node, of| lacking.get(&node).or(late.get(&node)).filter(|_| of == group.id).cloned();
    refuse_short(volume, "can read their pages from the backup", &failure)
}

/// Sends all reads, and returns why the first was refused, if it was. The node fetches what the others need all the same.
fn read_first(mut client: Client, reads: &[Message]) -> anyhow::Result<Option<String>> {
    client.set_timeout(SEED_TIMEOUT)?;
    let numbers = reads.iter().map(|read| client.send(read)).collect::<Result<Vec<_>, _>>()?;
    let Some(first) = numbers.first() else { return Ok(None) };
    match client.answer_to(*first) {
        Ok(Message::Pages(pages)) => Ok(match pages.first() {
            Some(PageAnswer::Failed(refusal)) => Some(refusal.to_string()),
            _ => None,
        }),
        Ok(_) => bail!("unexpected answer from the node"),
        Err(LinkError::Refused { refusal, .. }) => Ok(Some(refusal.to_string())),
        Err(error) => Err(error.into()),
    }
}

struct Answering<'a, C> {
    cluster: C,
    nodes: &'a Nodes,
}

impl<C: Cluster> Cluster for Answering<'_, C> {
    fn describe(&mut self) -> anyhow::Result<WithEngine<VolumeInfo>> {
        self.cluster.describe()
    }

    fn ask(&mut self, member: &Member, message: &Message) -> anyhow::Result<Message> {
        let has_failed = self.nodes.0.get(&member.node).is_some_and(Result::is_err);
        ensure!(!has_failed, "node {} does not answer", member.node);
        self.cluster.ask(member, message)
    }

    fn now(&self) -> Time {
        self.cluster.now()
    }
}

fn refuse_short(
    volume: &VolumeInfo,
    what: &str,
    failure: &dyn Fn(NodeId, u32) -> Option<String>,
) -> anyhow::Result<()> {
    let Some(group) = short_group(volume, &|node, group| failure(node, group).is_none()) else {
        return Ok(());
    };
    let reason = |of: &Member| failure(of.node, group.id).map(|why| format!("{}: {why}", of.node));
    let reasons: Vec<String> = group.members.iter().filter_map(reason).collect();
    let needed = quorum::Quorum::Write;
    bail!("fewer than {needed} members of group {} {what} ({})", group.id, reasons.join("; "))
}

fn spec(volume: &VolumeInfo, group: &GroupInfo) -> SegmentSpec {
    let peer = |member: &Member| Peer {
        holder: Holder { node: member.node, since: MembershipEpoch(member.since) },
        address: member.address.clone(),
    };
    SegmentSpec {
        segment: SegmentId { volume: volume.id, group: GroupId(group.id) },
        membership: MembershipEpoch(group.membership_epoch),
        members: group.members.iter().map(peer).collect(),
        joining: Vec::new(),
        fresh: false,
    }
}

/// Returns the groups that the node refused, and why.
fn seed_node(
    mut client: Client,
    requests: Vec<(u32, Message)>,
) -> anyhow::Result<BTreeMap<u32, String>> {
    client.set_timeout(SEED_TIMEOUT)?;
    let (mut waiting, mut refusals) = (BTreeMap::new(), BTreeMap::new());
    for (group, request) in requests {
        waiting.insert(client.send(&request)?, group);
    }
    while !waiting.is_empty() {
        let (number, answer) = client.receive()?;
        match (waiting.remove(&number), answer) {
            (Some(group), Message::Refused(why)) => drop(refusals.insert(group, why.to_string())),
            (_, answer) => ensure!(answer == Message::Done, "unexpected answer from the node"),
        }
    }
    Ok(refusals)
}

/// Each node's account of the volume's segments, or why it gives none.
///
/// # Errors
/// When threads cannot be started.
pub fn file_use(
    volume: &VolumeInfo,
) -> anyhow::Result<BTreeMap<NodeId, anyhow::Result<Vec<FileUse>>>> {
    let request = Message::AskFileUse { volume: volume.id };
    let nodes = Nodes::connect(volume, &request, &mut |_, _, _| Ok(()))?;
    let parse = |(_, answer): (Client, Message)| match answer {
        Message::FileUse(json) => Ok(serde_json::from_slice(&json)?),
        _ => bail!("unexpected answer from the node"),
    };
    Ok(nodes.0.into_iter().map(|(node, answer)| (node, answer.and_then(parse))).collect())
}
