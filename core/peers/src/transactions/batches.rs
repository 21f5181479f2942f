//! Lets the first attempts of transactions for the same node share a frame. One that does not end there goes on by
//! itself, so that no batch waits for the retries of another.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use ringkeep_wire::strong::Answer;
use tokio::sync::Semaphore;

use super::Sending;
use super::attempt::Attempt;
use super::cutting::{Batch, batches};
use super::is_final;
use super::request::TransactResults;
use super::routing::{Origin, Step, Target, View, Wait};
use ringkeep_base::error::{ErrorKind, Result};
use ringkeep_base::ids::NodeNumber;
use ringkeep_wire::strong::{Answers, Transacted, Transaction, Transactions};

/// The most batches of a request that are in flight to one node.
const IN_FLIGHT_MAX: usize = 8;

impl Sending<'_> {
    pub(super) async fn transact_all(&self, transactions: &[Transaction]) -> TransactResults {
        let mut knows_leaders = true;
        let mut batches = batches(transactions, |partition| {
            let owners = self.owners(partition);
            let leader = self.known_leader(partition, &owners);
            knows_leaders &= leader.is_some();
            leader.or_else(|| self.nearest(&owners))
        });
        // This node comes last, so that the others work meanwhile.
        batches.sort_by_key(|batch| batch.node.map(Origin::Member) == Some(self.origin()));
        let mut slots = BTreeMap::new();
        for batch in &batches {
            slots.insert(batch.node, Semaphore::new(IN_FLIGHT_MAX));
        }
        let mut running = Vec::new();

        for batch in &batches {
            let run = self.run_batch(batch, transactions, &slots[&batch.node], knows_leaders);
            running.push(run);
        }
        let mut results = Vec::new();
        results.resize_with(transactions.len(), || None);
        for batch in join_all(running).await {
            for (index, result) in batch {
                results[index] = Some(result);
            }
        }
        let results = results
            .into_iter()
            .map(|result| result.expect("each transaction is in a batch"));
        TransactResults(Vec::from_iter(results).into())
    }

    /// Returns the result of each transaction, with its place in the request.
    async fn run_batch(
        &self,
        batch: &Batch,
        transactions: &[Transaction],
        slots: &Semaphore,
        knows_leaders: bool,
    ) -> Vec<(usize, Result<Transacted>)> {
        let asked = self
            .send_batch(batch, transactions, slots, knows_leaders)
            .await;
        let mut asked =
            asked.map(|(node, attempt, answers)| (node, attempt, answers.map(Answers::into_iter)));
        let mut results = Vec::with_capacity(batch.indexes.len());
        let mut retries = Vec::new();
        for &index in &batch.indexes {
            let transaction = &transactions[index];
            let mut routing;
            let mut step = if let Some((node, attempt, answers)) = &mut asked {
                let answer = match answers {
                    Ok(answers) => Ok(answers
                        .next()
                        .expect("an attempt has an answer for each transaction")),
                    Err(error) => Err(error.clone()),
                };
                match answer {
                    Ok(Answer::Transacted(done)) if knows_leaders && is_final(&done, *node) => {
                        self.request.free_id(transaction.id, &self.router.session);
                        results.push((index, Ok(done)));
                        continue;
                    }
                    answer => {
                        routing = self.routing(transaction.clone());
                        self.receive_first(&mut routing, *node, answer, attempt)
                    }
                }
            } else {
                routing = self.routing(transaction.clone());
                routing.next(self)
            };
            if let Step::Wait(Wait::Probes(_)) = step {
                // The batch has probed for all its transactions.
                step = routing.next(self);
            }
            match step {
                Step::Done(result) => results.push((index, result)),
                step => {
                    let retry = async move { (index, self.clone().drive(routing, step).await) };
                    retries.push(Box::pin(retry));
                }
            }
        }

        results.extend(join_all(retries).await);
        results
    }

    /// Returns the node and its answers. `None` if the batch was not sent, because an earlier one has failed.
    async fn send_batch(
        &self,
        batch: &Batch,
        transactions: &[Transaction],
        slots: &Semaphore,
        knows_leaders: bool,
    ) -> Option<(NodeNumber, Attempt<'_>, Result<Answers>)> {
        let node = batch.node?;
        let slot = slots.acquire().await;
        if !self.router.peers.reaches(node) {
            return None;
        }
        let own: Transactions = batch
            .indexes
            .iter()
            .map(|index| transactions[*index].clone())
            .collect();
        let partition = own[0].partition;

        let shares = knows_leaders
            && batch.is_small()
            && own
                .iter()
                .all(|transaction| self.may_share(transaction, node));
        let mut attempt = if shares {
            self.enqueue(node, own, self.attempt_limit())
        } else {
            self.ask(Target::of(node, self.origin()), own)
        };
        let answers = self.finish(&mut attempt).await;
        drop(slot);
        if answers
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::Timeout)
        {
            Box::pin(self.probe(self.owners(partition))).await;
        }
        Some((node, attempt, answers))
    }
}
