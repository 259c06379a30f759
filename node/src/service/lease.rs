//! The lease RPCs of `kv.v1`. They are unary calls rather than stream operations, because acquiring
//! may wait for a long time and the other calls are infrequent.

use std::sync::Arc;
use std::time::Duration;

use meridian_core::api::lease::LeaseRef;
use meridian_core::api::request::{Answer, Request, Response};
use meridian_core::catalog::users::Right;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_proto::kv::v1 as kv;

use super::CallContext;
use super::KvService;
use super::acquiring::Attempt;
use super::serving::fresh_id;
use crate::access::{Bearer, Rights, Verdict};
use crate::calls::Ask;
use crate::convert::Failure;
use crate::convert::leases;
use crate::convert::scope::Scope;
use crate::cores::Kind;

/// The keyspace and shard that store a lease, and the proof that the caller may access it.
type Place = (KeyspaceId, ShardId, Verdict);

/// Returns the name of the keyspace that a request refers to. An empty name means `default`.
const fn named(keyspace: &str) -> &str {
    if keyspace.is_empty() {
        "default"
    } else {
        keyspace
    }
}

impl KvService {
    pub(super) async fn acquire(
        &self,
        asked: kv::LeaseAcquireRequest,
        bearer: Option<Bearer>,
        timeout: Duration,
    ) -> Result<kv::LeaseResponse, Failure> {
        let (keyspace, name) = (asked.keyspace.clone(), asked.name.clone());
        let rights = || bearer.as_ref().map_or_else(Arc::default, Bearer::rights);
        let acquire = |scope: &Scope<'_>| scope.lease_acquire(asked, fresh_id);
        let (shard, acquire, verdict) = self.at(&keyspace, &rights(), acquire)?;
        let op_id = acquire.op_id;
        let attempt = Attempt::begin(&self.calls, shard, acquire, verdict, timeout);
        let answer = attempt.answer().await;
        let answer = answer.map_err(|error| Failure::from_core(error).of_operation(Some(op_id)))?;
        // Check the permission again, because it may have been revoked while the call waited for
        // the lease.
        let still = self.place_of(&keyspace, &rights(), Right::Write, &name);
        match (still, &answer) {
            (Err(failure), Response::LeaseHeld(holding)) => {
                let lease = holding.lease.clone();
                self.give_back(&keyspace, lease, timeout).await;
                Err(failure)
            }
            _ => self.held(answer),
        }
    }

    async fn give_back(&self, keyspace: &str, lease: LeaseRef, timeout: Duration) {
        let catalog = self.calls.shared.catalog();
        let Some(found) = catalog.keyspace_named(named(keyspace)) else {
            return;
        };
        let (keyspace, shard) = (found.id, found.shard_of(&lease.name));
        let place = (keyspace, shard, Verdict::of_node());
        let request = Request::AtHome(Box::new(Request::LeaseEnd { keyspace, lease }));
        // Errors are ignored: the lease expires anyway, because no client renews it.
        drop(self.ask_about_lease(place, request, timeout).await);
    }

    pub(super) async fn renew(
        &self,
        asked: kv::LeaseRenewRequest,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<kv::LeaseResponse, Failure> {
        let lease = leases::lease_from_wire(asked.lease.unwrap_or_default())?;
        let place = self.place_of(&asked.keyspace, rights, Right::Write, &lease.name)?;
        let keyspace = place.0;
        // A failover can move the home zone away from the holder's zone, so forward the request to
        // the home zone.
        let request = Request::AtHome(Box::new(Request::LeaseRenew { keyspace, lease }));
        let answer = self.ask_about_lease(place, request, timeout);
        self.held(answer.await?)
    }

    pub(super) async fn end(
        &self,
        asked: kv::LeaseEndRequest,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<kv::LeaseEndResponse, Failure> {
        let lease = leases::lease_from_wire(asked.lease.unwrap_or_default())?;
        let place = self.place_of(&asked.keyspace, rights, Right::Write, &lease.name)?;
        let keyspace = place.0;
        let request = Request::AtHome(Box::new(Request::LeaseEnd { keyspace, lease }));
        let answer = self.ask_about_lease(place, request, timeout);
        let Response::LeaseEnded = answer.await? else {
            return Err(Failure::unexpected_answer());
        };
        Ok(kv::LeaseEndResponse {
            served_by: Some(self.calls.shared.served_by()),
        })
    }

    pub(super) async fn show(
        &self,
        asked: kv::LeaseGetRequest,
        CallContext { rights, timeout }: CallContext<'_>,
    ) -> Result<kv::LeaseGetResponse, Failure> {
        let (keyspace, name) = (asked.keyspace.clone(), asked.name.clone());
        let (place, request) = self.at(&keyspace, rights, |scope| {
            let verdict = scope.lease(Right::Read, &asked.name)?;
            let (shard, request) = scope.lease_get(asked)?;
            Ok(((scope.keyspace.id, shard, verdict), request))
        })?;
        let answer = self.ask_about_lease(place, request, timeout);
        let Response::Read(Answer::Leases(mut leases)) = answer.await? else {
            return Err(Failure::unexpected_answer());
        };
        let (lease, served_by) = (leases.pop().flatten(), self.calls.shared.served_by());
        if lease.is_none() && self.has_forgotten(place) {
            return Err(Failure::holder_forgotten(named(&keyspace)));
        }
        Ok(leases::shown(name, lease, served_by))
    }

    /// Returns whether the shard's group has lost its records of leases that clients may still
    /// hold.
    fn has_forgotten(&self, (keyspace, shard, _): Place) -> bool {
        let catalog = self.calls.shared.catalog();
        let group = catalog.serving(keyspace, shard, self.calls.shared.zone);
        group.is_some_and(|group| catalog.forgot_leases(group.id))
    }

    fn held(&self, response: Response) -> Result<kv::LeaseResponse, Failure> {
        let Response::LeaseHeld(holding) = response else {
            return Err(Failure::unexpected_answer());
        };
        let served_by = self.calls.shared.served_by();
        Ok(leases::held(
            holding,
            served_by,
            self.calls.shared.clock.stamp_ms(),
        ))
    }

    /// Checks that the node is serving, looks up the named keyspace, and calls `act` with its
    /// scope.
    fn at<T>(
        &self,
        keyspace: &str,
        rights: &Rights,
        act: impl FnOnce(&Scope<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.admit()?;
        let catalog = self.calls.shared.catalog();
        act(&Scope::find(
            &catalog,
            keyspace,
            self.calls.shared.zone,
            self.calls.shared.clock.times(),
        )?
        .by(rights))
    }

    /// Checks that the caller has `permission` on the lease called `name`, and returns the lease's
    /// location.
    fn place_of(
        &self,
        keyspace: &str,
        rights: &Rights,
        right: Right,
        name: &[u8],
    ) -> Result<Place, Failure> {
        self.at(keyspace, rights, |scope| {
            let verdict = scope.lease(right, name)?;
            Ok((scope.keyspace.id, scope.keyspace.shard_of(name), verdict))
        })
    }

    async fn ask_about_lease(
        &self,
        (keyspace, shard, verdict): Place,
        request: Request,
        timeout: Duration,
    ) -> Result<Response, Failure> {
        let ask = Ask {
            kind: Kind::Lease,
            keyspace,
            shard,
            request,
            verdict,
        };
        let answer = self.calls.ask_one(ask, timeout).await;
        answer.map_err(Failure::from_core)
    }
}
