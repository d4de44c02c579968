//! Copies the records of scheduled jobs to the nodes that lack them (N17). Built only for the tool.
//!
//! A record is only information, so no step of a change waits for this copy, and no fault here fails a change.
//! The receiving node merges each copy into its own record, so a copy may be repeated, and may overlap a run.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use futures_util::future::{BoxFuture, Either, FutureExt, select};

use super::acceptors::Acceptors;
use super::node_data::RequestTimeout;
use super::survey::Survey;
use super::transfer::is_source;
use crate::node::Fault;
use crate::node::job_record::{RecordCopy, StoredJob};
use crate::node::scan::Cursor;
use crate::options::{JOB_SUFFIX, literal};
use crate::protocol::set::agreed_view::List;
use crate::request::Voter;
use crate::sys::join::join_all;

/// How many records are read in one request, and then written together. Other clients' requests wait behind
/// them, for a few milliseconds.
const RECORDS_PER_PAGE: usize = 128;

/// What a copy of the jobs' records has done on one node.
#[derive(Clone, Debug)]
pub struct CopiedJobs {
    /// The node's address.
    pub node: Arc<str>,
    /// How many of the node's records the copy has created or updated.
    pub copied: usize,
    /// The jobs whose record on this node has an unknown format. Such a record is neither copied nor replaced.
    pub unreadable: BTreeSet<Arc<str>>,
    /// Why the node could not be read or written.
    pub fault: Option<Fault>,
}

impl CopiedJobs {
    fn nothing(node: Arc<str>, fault: Option<Fault>) -> CopiedJobs {
        CopiedJobs {
            node,
            copied: 0,
            unreadable: BTreeSet::new(),
            fault,
        }
    }
}

/// The copies of one proposer.
#[derive(Default)]
pub(crate) struct JobCopies {
    pub(crate) is_on: bool,
    begun: Vec<JobCopy>,
}

impl JobCopies {
    /// Awaits `wait`, and meanwhile copies records to the nodes of `list`. The copy stops when the wait ends, so
    /// that it delays no later step: during a forced change, nobody gets a lock until the last step.
    pub(super) fn copy_during<'a>(
        &'a mut self,
        wait: impl Future<Output = ()> + Send + 'a,
        acceptors: &Acceptors,
        survey: &Survey,
        list: &List,
    ) -> BoxFuture<'a, ()> {
        if !self.is_on {
            return wait.boxed();
        }
        let copy = self.begun.push_mut(JobCopy::for_change(acceptors, survey, list));
        Box::pin(async move {
            if let Either::Right(((), wait)) = select(pin!(wait), pin!(copy.run())).await {
                wait.await;
            }
        })
    }

    /// Runs each copy that has begun to its end.
    pub(crate) async fn complete(&mut self) -> Vec<CopiedJobs> {
        let mut outcomes = Vec::new();
        for mut copy in self.begun.drain(..) {
            // Even a whole copy may be outdated: a run that had not noticed the change yet has reported its end to
            // the old nodes alone.
            copy.run().boxed().await;
            outcomes.extend(copy.outcomes());
        }
        outcomes
    }
}

/// Gives each of these nodes the records that the others have.
pub(crate) async fn copy_between(
    nodes: Vec<Arc<dyn Voter>>,
    prefix: Arc<str>,
    timeout: RequestTimeout,
) -> Vec<CopiedJobs> {
    let mut copy = JobCopy::new(prefix);
    copy.peers = Vec::from_iter(
        nodes
            .into_iter()
            .map(|node| Peer::new(node, &timeout, true, true)),
    );
    copy.run().await;
    copy.outcomes()
}

/// One copy of all records under a key prefix.
struct JobCopy {
    prefix: Arc<str>,
    peers: Vec<Peer>,
    /// The nodes that should get the records, but were down when the copy began.
    unreached: Vec<CopiedJobs>,
    /// The lock keys of the jobs that the scan has found. `None` until the scan has ended.
    keys: Option<Vec<Arc<str>>>,
}

impl JobCopy {
    fn new(prefix: Arc<str>) -> JobCopy {
        JobCopy {
            prefix,
            peers: Vec::new(),
            unreached: Vec::new(),
            keys: None,
        }
    }

    /// Prepares a copy to the nodes of `list`, from the nodes that the completion marks come from.
    fn for_change(acceptors: &Acceptors, survey: &Survey, list: &List) -> JobCopy {
        let timeout = acceptors.request_timeout();
        let mut copy = JobCopy::new(acceptors.prefix.clone());
        for snapshot in survey.snapshots.values().flatten() {
            let is_source = is_source(survey, snapshot);
            let is_target =
                list.find(&snapshot.address).is_some() && survey.available(&snapshot.address).is_ok();
            if let Ok(node) = acceptors.node(&snapshot.address)
                && (is_source || is_target)
            {
                copy.peers
                    .push(Peer::new(node.clone(), &timeout, is_source, is_target));
            }
        }
        for address in list.addresses() {
            if let Err(fault) = survey.available(&address) {
                copy.unreached.push(CopiedJobs::nothing(address, Some(fault)));
            }
        }
        copy
    }

    /// Copies all records that differ. The call may be dropped and repeated, and then does not repeat a whole scan.
    async fn run(&mut self) {
        if self.keys.is_none() {
            let sources = self.peers.iter_mut().filter(|peer| peer.is_source);
            let scans = Vec::from_iter(sources.map(|peer| peer.scan(&self.prefix)));
            let found = BTreeSet::from_iter(join_all(scans).await.into_iter().flatten());
            self.keys = Some(Vec::from_iter(found));
        }
        self.copy_found().await;
    }

    /// Reads each record just before it is copied, so that a long scan neither prolongs a record nor restores a
    /// deleted one.
    async fn copy_found(&mut self) {
        for keys in self.keys.as_deref().unwrap_or_default().chunks(RECORDS_PER_PAGE) {
            let reads = Vec::from_iter(self.peers.iter_mut().map(|peer| peer.read(&self.prefix, keys)));
            let pages = join_all(reads).await;
            let offered = distinct_copies(&self.peers, &pages, keys.len());
            let targets = self
                .peers
                .iter_mut()
                .zip(&pages)
                .filter(|(peer, _)| peer.is_target);
            join_all(Vec::from_iter(
                targets.map(|(peer, own)| peer.write(keys, own, &offered)),
            ))
            .await;
        }
    }

    fn outcomes(self) -> Vec<CopiedJobs> {
        let mut outcomes = Vec::from_iter(self.peers.into_iter().map(|peer| peer.outcome));
        if self.keys.is_some_and(|keys| !keys.is_empty()) {
            outcomes.extend(self.unreached);
        }
        outcomes
    }
}

/// What one node has for each key of a page. Empty if the node could not be read.
type Page = Vec<StoredJob<RecordCopy>>;

/// Returns for each key of a page the different copies that the sources have. Usually there is one.
fn distinct_copies<'a>(peers: &[Peer], pages: &'a [Page], keys: usize) -> Vec<Vec<&'a RecordCopy>> {
    let mut by_key: Vec<Vec<&RecordCopy>> = vec![Vec::new(); keys];
    for (_, page) in peers.iter().zip(pages).filter(|(peer, _)| peer.is_source) {
        for (copies, stored) in by_key.iter_mut().zip(page) {
            if let StoredJob::Record(copy) = stored
                && copies.iter().all(|other| other.text != copy.text)
            {
                copies.push(copy);
            }
        }
    }
    by_key
}

/// One node's part in a copy.
struct Peer {
    node: Arc<dyn Voter>,
    timeout: RequestTimeout,
    is_source: bool,
    /// Ends with the first failed write. The node is still read then, because it may have a record's last copy.
    is_target: bool,
    /// Ends with the first failed read, so that a node that hangs costs only one timeout.
    is_readable: bool,
    outcome: CopiedJobs,
}

impl Peer {
    fn new(node: Arc<dyn Voter>, timeout: &RequestTimeout, is_source: bool, is_target: bool) -> Peer {
        Peer {
            outcome: CopiedJobs::nothing(node.name().clone(), None),
            node,
            timeout: timeout.clone(),
            is_source,
            is_target,
            is_readable: true,
        }
    }

    /// Returns the lock keys of the jobs that have a record on this node.
    async fn scan(&mut self, prefix: &str) -> Vec<Arc<str>> {
        let found = self.try_scan(prefix).await;
        self.note_read(found)
    }

    async fn try_scan(&self, prefix: &str) -> Result<Vec<Arc<str>>, Fault> {
        let pattern = format!("{}?*{JOB_SUFFIX}", literal(prefix));
        let connection = self.node.delivery().connection;
        let mut keys = Vec::new();
        let mut cursor = Cursor::start();
        while let Some(from) = cursor.position() {
            let page = self.timeout.apply(self.node.admin().scan(&pattern, from)).await?;
            let locks = page.keys.iter().filter_map(|key| key.strip_suffix(JOB_SUFFIX));
            keys.extend(locks.map(Arc::from));
            cursor.advance(page.next)?;
        }
        // After a reconnect the server may have restarted, which makes a cursor skip keys.
        if self.node.delivery().connection != connection {
            return Err(Fault::connection_lost("while its keys were scanned"));
        }
        Ok(keys)
    }

    async fn read(&mut self, prefix: &str, keys: &[Arc<str>]) -> Page {
        if !self.is_readable {
            return Page::new();
        }
        let answer = self.timeout.apply(self.node.admin().export_jobs(keys)).await;
        let page = self.note_read(answer);
        for (key, stored) in keys.iter().zip(&page) {
            if matches!(stored, StoredJob::Unreadable) {
                let name = key.strip_prefix(prefix).unwrap_or(key);
                self.outcome.unreadable.insert(name.into());
            }
        }
        page
    }

    /// Returns what was read, or else keeps the fault and returns nothing.
    fn note_read<T>(&mut self, answer: Result<Vec<T>, Fault>) -> Vec<T> {
        answer.unwrap_or_else(|fault| {
            self.is_readable = false;
            self.outcome.fault = Some(fault);
            Vec::new()
        })
    }

    /// Sends the node each of the `offered` copies that differs from its `own` record.
    async fn write(&mut self, keys: &[Arc<str>], own: &Page, offered: &[Vec<&RecordCopy>]) {
        let mut writes = Vec::new();
        for ((key, own), copies) in keys.iter().zip(own).zip(offered) {
            let is_lacking = |copy: &&&RecordCopy| match own {
                StoredJob::Missing => true,
                StoredJob::Unreadable => false,
                StoredJob::Record(own) => own.text != copy.text,
            };
            for copy in copies.iter().filter(is_lacking) {
                let write = self.timeout.apply(self.node.admin().import_job(key, copy));
                writes.push(write.map(move |answer| (key, answer)));
            }
        }
        let mut changed = BTreeSet::new();
        for (key, answer) in join_all(writes).await {
            match answer {
                Ok(has_changed) => changed.extend(has_changed.then_some(key)),
                Err(fault) => {
                    self.is_target = false;
                    self.outcome.fault = Some(fault);
                }
            }
        }
        self.outcome.copied += changed.len();
    }
}
