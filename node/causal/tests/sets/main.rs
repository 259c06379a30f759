//! Tests of the guarantees of sibling sets: the algebraic laws of their joins, the counterexamples
//! behind the protocol rules, and random replication between zones, checked against a model of the
//! writes that each writer has seen.

#[cfg(test)]
mod codec;
#[cfg(test)]
mod counter_expiry;
#[cfg(test)]
mod counters;
#[cfg(test)]
mod merge_laws;
#[cfg(test)]
mod protocol_rules;
#[cfg(test)]
mod replication;
#[cfg(test)]
mod zone_simulation;
