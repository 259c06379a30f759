//! Wire conversions for keyspace policies, in both directions. Zone names map to ids, and option
//! strings map to enums.

mod description;

use az::SaturatingAs;
use meridian_causal::ZoneId;
use meridian_core::api::request::AlterAction;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::setting_values::KEEP_LOSERS_MS_DEFAULT;
use meridian_core::catalog::{
    AckRequirement, Catalog, DefaultReadLevel, Mode, OnLagExceeded, OnZoneLoss, Policy,
    PolicyChange,
};
use meridian_proto::admin::v1 as pb;

use crate::api_error::ApiError;

pub(crate) use description::{keyspace_to_wire, keyspaces_to_wire};

/// Converts the keyspace policy (replication mode and its settings) in a request.
///
/// `mode` is the request's top-level field, which older clients send instead of a policy. If both
/// specify a mode, they must agree.
pub(crate) fn from_wire(
    catalog: &Catalog,
    mode: &str,
    policy: Option<pb::Policy>,
) -> Result<Policy, ApiError> {
    let policy = policy.unwrap_or_default();
    let mode = match (mode, policy.mode.as_str()) {
        (name, "") | ("", name) => name,
        (name, other) if name == other => name,
        (name, other) => {
            return Err(invalid(format!(
                "the request specifies two different modes: {name} and {other}"
            )));
        }
    };
    let mode = match mode {
        "" => Mode::default(),
        name => Mode::from_name(name).ok_or_else(|| ApiError::mode_unsupported(name))?,
    };
    Ok(Policy {
        mode,
        zones: zones_from_wire(catalog, &policy, catalog.data_zones())?,
        ack: parse_choice("ack", &policy.ack, &ACKS)?,
        on_zone_loss: parse_choice("on_zone_loss", &policy.on_zone_loss, &ON_ZONE_LOSS)?,
        home: match policy.home.as_str() {
            "" => None,
            name => Some(zone_id_by_name(catalog, name)?),
        },
        interval_ms: policy.interval_ms,
        max_lag_ms: (policy.max_lag_ms > 0).then_some(policy.max_lag_ms),
        on_breach: parse_choice("on_breach", &policy.on_breach, &ON_BREACH)?,
        read_level: default_level_from_wire(&policy)?.unwrap_or_default(),
        epoch: 0,
        witness: None,
    })
}

/// Returns the zones that a request names, followed by its witness. If it names only a witness, the
/// zones are `implied`.
fn zones_from_wire(
    catalog: &Catalog,
    policy: &pb::Policy,
    implied: impl Iterator<Item = ZoneId>,
) -> Result<Vec<ZoneId>, ApiError> {
    let zones = policy
        .zones
        .iter()
        .map(|name| zone_id_by_name(catalog, name));
    let mut zones: Vec<ZoneId> = zones.collect::<Result<_, _>>()?;
    if policy.witness.is_empty() {
        return Ok(zones);
    }
    let witness = zone_id_by_name(catalog, &policy.witness)?;
    if !catalog.zone_states.witnesses.contains(&witness) {
        return Err(invalid(format!(
            "zone {} is not a witness; to create one: kv zone add NAME --witness",
            policy.witness
        )));
    }
    if zones.is_empty() {
        zones.extend(implied);
    }
    zones.push(witness);
    Ok(zones)
}

/// Converts the policy changes in a request to alter a keyspace. A field that is empty or 0 leaves
/// its setting unchanged.
pub(crate) fn change_from_wire(
    catalog: &Catalog,
    policy: &pb::Policy,
    no_max_lag: bool,
) -> Result<PolicyChange, ApiError> {
    let zones = zones_from_wire(catalog, policy, std::iter::empty())?;
    let mode = match policy.mode.as_str() {
        "" => None,
        name => Some(Mode::from_name(name).ok_or_else(|| ApiError::mode_unsupported(name))?),
    };
    let nonzero = |ms: u64| (ms > 0).then_some(ms);
    if no_max_lag && policy.max_lag_ms > 0 {
        return Err(invalid(
            "max_lag_ms cannot be combined with no_max_lag".to_owned(),
        ));
    }
    Ok(PolicyChange {
        mode,
        zones: (!zones.is_empty()).then_some(zones),
        ack: parse_optional_choice("ack", &policy.ack, &ACKS)?,
        on_zone_loss: parse_optional_choice("on_zone_loss", &policy.on_zone_loss, &ON_ZONE_LOSS)?,
        home: match policy.home.as_str() {
            "" => None,
            name => Some(zone_id_by_name(catalog, name)?),
        },
        interval_ms: nonzero(policy.interval_ms),
        max_lag_ms: nonzero(policy.max_lag_ms)
            .map(Some)
            .or(no_max_lag.then_some(None)),
        on_breach: parse_optional_choice("on_breach", &policy.on_breach, &ON_BREACH)?,
        read_level: default_level_from_wire(policy)?,
    })
}

/// Returns the conflict policy that a request specifies, or `None` if it specifies none. `current`
/// is the keyspace's present conflict policy, which supplies the omitted settings.
pub(crate) fn conflicts_from_wire(
    current: ConflictPolicy,
    policy: Option<&pb::Policy>,
) -> Result<Option<ConflictPolicy>, ApiError> {
    let Some(policy) = policy else {
        return Ok(None);
    };
    let current_keep_ms = if let ConflictPolicy::Newest { keep_ms } = current {
        keep_ms
    } else {
        KEEP_LOSERS_MS_DEFAULT
    };
    let keep_ms = policy.keep_losers_ms.unwrap_or(current_keep_ms);
    match policy.conflicts.as_str() {
        "" if policy.keep_losers_ms.is_none() => Ok(None),
        "" if current.is_lww() => Ok(Some(ConflictPolicy::Newest { keep_ms })),
        "newest" => Ok(Some(ConflictPolicy::Newest { keep_ms })),
        "siblings" if policy.keep_losers_ms.is_none() => Ok(Some(ConflictPolicy::Siblings)),
        "" | "siblings" => Err(invalid(
            "keep_losers_ms applies only when `conflicts` is set to `newest` (last-writer-wins)"
                .to_owned(),
        )),
        name => Err(invalid(format!(
            "invalid value {name:?} for `conflicts`: use siblings or newest"
        ))),
    }
}

/// Converts a request to alter a keyspace, which must specify at most one action.
///
/// The actions are: change settings, split the shards, cancel a change in progress, promote a mirror to be the home
/// zone, or stop waiting to recover writes from the former home zone (`give_up_return`).
pub(crate) fn alter_from_wire(
    catalog: &Catalog,
    request: &pb::KeyspaceAlterRequest,
) -> Result<AlterAction, ApiError> {
    let mut policy = request.policy.clone().unwrap_or_default();
    if let Some(keyspace) = catalog
        .keyspace_named(&request.name)
        .filter(|_| policy.zones.is_empty() && !policy.witness.is_empty())
    {
        policy.zones = to_wire(catalog, &keyspace.policy).zones;
    }
    let change = change_from_wire(catalog, &policy, request.no_max_lag)?;
    let promote = !request.promote.is_empty();
    let actions = [
        change != PolicyChange::default()
            || !policy.conflicts.is_empty()
            || !policy.read_leases.is_empty()
            || !policy.pops.is_empty()
            || policy.keep_losers_ms.is_some()
            || (!request.settings.is_empty() && request.shards == 0),
        request.cancel,
        promote,
        request.give_up_return,
        request.shards > 0,
    ];
    if actions.into_iter().filter(|actions| *actions).count() > 1 || (request.force && !promote) {
        return Err(invalid(
            "a request to alter a keyspace can do only one of the following: change settings, split the shards (`shards`), cancel a \
             change (`cancel`), promote a mirror (`promote`), or stop waiting for the former home zone (`give_up_return`). `force` is \
             valid only with `promote`"
                .to_owned(),
        ));
    }
    if request.cancel {
        return Ok(AlterAction::Cancel);
    }
    if request.shards > 0 {
        let shards = request.shards.saturating_as::<u16>();
        return Ok(AlterAction::Split { shards });
    }
    if request.give_up_return {
        return Ok(AlterAction::AbandonRecovery);
    }
    if promote {
        let zone = zone_id_by_name(catalog, &request.promote)?;
        let force = request.force;
        return Ok(AlterAction::Promote { zone, force });
    }
    Ok(AlterAction::Change(change))
}

/// Returns the default read level that `policy` specifies, if any.
fn default_level_from_wire(policy: &pb::Policy) -> Result<Option<DefaultReadLevel>, ApiError> {
    let (max_age_ms, zones) = (policy.read_max_age_ms, policy.read_zones);
    let level = match policy.read_level.as_str() {
        "" => None,
        "linearizable" => Some(DefaultReadLevel::Linearizable),
        "session" => Some(DefaultReadLevel::Session),
        "eventual" => Some(DefaultReadLevel::Eventual),
        "bounded" => Some(DefaultReadLevel::Bounded { max_age_ms }),
        "zones" => Some(DefaultReadLevel::Zones {
            count: u16::try_from(zones).map_err(|_out_of_range| {
                invalid(format!(
                    "invalid read level zones:{zones}: the number of zones is out of range"
                ))
            })?,
        }),
        name => {
            return Err(invalid(format!(
                "invalid value {name:?} for read_level: use linearizable, session, bounded, eventual or zones"
            )));
        }
    };
    let bounded = matches!(level, Some(DefaultReadLevel::Bounded { .. }));
    let is_zones_level = matches!(level, Some(DefaultReadLevel::Zones { .. }));
    if (max_age_ms > 0 && !bounded) || (zones > 0 && !is_zones_level) {
        let message = "invalid option for this read level: only `bounded` accepts a maximum age, and only `zones` accepts a \
            number of zones";
        return Err(invalid(message.to_owned()));
    }
    Ok(level)
}

/// Returns the name of a default read level, its maximum age and its number of zones. Parameters
/// that do not apply are 0.
const fn read_level_to_wire(level: DefaultReadLevel) -> (&'static str, u64, u16) {
    match level {
        DefaultReadLevel::Linearizable => ("linearizable", 0, 0),
        DefaultReadLevel::Session => ("session", 0, 0),
        DefaultReadLevel::Bounded { max_age_ms } => ("bounded", max_age_ms, 0),
        DefaultReadLevel::Eventual => ("eventual", 0, 0),
        DefaultReadLevel::Zones { count } => ("zones", 0, count),
    }
}

fn parse_optional_choice<T: Copy>(
    field: &str,
    name: &str,
    choices: &AllowedValues<T>,
) -> Result<Option<T>, ApiError> {
    if name.is_empty() {
        return Ok(None);
    }
    parse_choice(field, name, choices).map(Some)
}

fn to_wire(catalog: &Catalog, policy: &Policy) -> pb::Policy {
    let name = |zone: &ZoneId| catalog.zones.get(zone).cloned().unwrap_or_default();
    let sync = policy.mode == Mode::Sync;
    let can_degrade = sync && (policy.ack == AckRequirement::All || policy.witness.is_some());
    let bounded = policy.max_lag_ms.is_some();
    let (read_level, read_max_age_ms, read_zones) = read_level_to_wire(policy.read_level);
    let label = |applies: bool, label: &'static str| {
        if applies {
            label.to_owned()
        } else {
            String::new()
        }
    };
    pb::Policy {
        mode: policy.mode.name().to_owned(),
        zones: policy.zones.iter().map(name).collect(),
        ack: label(sync, choice_name(policy.ack, &ACKS)),
        on_zone_loss: label(can_degrade, choice_name(policy.on_zone_loss, &ON_ZONE_LOSS)),
        home: policy.home.as_ref().map(name).unwrap_or_default(),
        interval_ms: policy.interval_ms,
        max_lag_ms: policy.max_lag_ms.unwrap_or_default(),
        on_breach: label(bounded, choice_name(policy.on_breach, &ON_BREACH)),
        epoch: policy.epoch,
        read_level: read_level.to_owned(),
        read_max_age_ms,
        read_zones: u32::from(read_zones),
        conflicts: String::new(),
        keep_losers_ms: None,
        read_leases: String::new(),
        pops: String::new(),
        witness: policy.witness.as_ref().map(name).unwrap_or_default(),
    }
}

/// The two possible values of a policy option, with their names on the wire. The first is the
/// default, which an empty string selects.
type AllowedValues<T> = [(&'static str, T); 2];

const ACKS: AllowedValues<AckRequirement> = [
    ("majority", AckRequirement::Majority),
    ("all", AckRequirement::All),
];
const ON_ZONE_LOSS: AllowedValues<OnZoneLoss> = [
    ("refuse", OnZoneLoss::Refuse),
    ("degrade", OnZoneLoss::Degrade),
];
const ON_BREACH: AllowedValues<OnLagExceeded> = [
    ("throttle", OnLagExceeded::Throttle),
    ("reject", OnLagExceeded::Reject),
];

fn parse_choice<T: Copy>(
    field: &str,
    name: &str,
    choices: &AllowedValues<T>,
) -> Result<T, ApiError> {
    let [(first, default), (second, other)] = *choices;
    match name {
        "" => Ok(default),
        name if name == first => Ok(default),
        name if name == second => Ok(other),
        name => Err(invalid(format!(
            "invalid value {name:?} for {field}: use {first} or {second}"
        ))),
    }
}

fn choice_name<T: Copy + PartialEq>(value: T, choices: &AllowedValues<T>) -> &'static str {
    let [(first, default), (second, _)] = *choices;
    if value == default { first } else { second }
}

pub(crate) fn zone_id_by_name(catalog: &Catalog, name: &str) -> Result<ZoneId, ApiError> {
    catalog
        .zones
        .iter()
        .find(|(_, zone_name)| *zone_name == name)
        .map(|(id, _)| *id)
        .ok_or_else(|| ApiError::zone_not_found(name))
}

fn invalid(message: String) -> ApiError {
    ApiError::invalid("BAD_POLICY", message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog() -> Catalog {
        Catalog {
            zones: [(ZoneId(1), "a".to_owned()), (ZoneId(2), "b".to_owned())].into(),
            ..Catalog::default()
        }
    }

    fn decode(mode: &str, policy: pb::Policy) -> Result<Policy, ApiError> {
        from_wire(&catalog(), mode, Some(policy))
    }

    #[test]
    fn policy_round_trips() {
        let policy = Policy {
            mode: Mode::Sync,
            zones: vec![ZoneId(1), ZoneId(2)],
            ack: AckRequirement::All,
            on_zone_loss: OnZoneLoss::Degrade,
            home: Some(ZoneId(2)),
            ..Policy::default()
        };
        let wire = to_wire(&catalog(), &policy);
        assert_eq!(decode("", wire).unwrap(), policy);
        let policy = Policy {
            max_lag_ms: Some(5_000),
            on_breach: OnLagExceeded::Reject,
            ..Policy::default()
        };
        let wire = to_wire(&catalog(), &policy);
        assert_eq!(decode("async", wire).unwrap(), policy);
    }

    #[test]
    fn conflict_policy_is_unchanged_unless_specified() {
        let newest = |keep_ms| ConflictPolicy::Newest { keep_ms };
        let convert = |current, conflicts: &str, keep_losers_ms| {
            let policy = pb::Policy {
                conflicts: conflicts.to_owned(),
                keep_losers_ms,
                ..pb::Policy::default()
            };
            conflicts_from_wire(current, Some(&policy)).ok()
        };
        assert_eq!(convert(newest(5), "", None), Some(None));
        assert_eq!(convert(newest(5), "newest", None), Some(Some(newest(5))));
        assert_eq!(convert(newest(5), "", Some(9)), Some(Some(newest(9))));
        let week = newest(KEEP_LOSERS_MS_DEFAULT);
        assert_eq!(
            convert(ConflictPolicy::Siblings, "newest", None),
            Some(Some(week))
        );
        let siblings = Some(Some(ConflictPolicy::Siblings));
        assert_eq!(convert(newest(5), "siblings", None), siblings);
        for (name, keep_ms) in [("", Some(9)), ("siblings", Some(9)), ("oldest", None)] {
            assert_eq!(
                convert(ConflictPolicy::Siblings, name, keep_ms),
                None,
                "{name:?}"
            );
        }
    }

    #[test]
    fn default_read_level_round_trips_and_is_kept_by_an_alter_that_omits_it() {
        let levels = [
            DefaultReadLevel::Linearizable,
            DefaultReadLevel::Session,
            DefaultReadLevel::Bounded { max_age_ms: 500 },
            DefaultReadLevel::Eventual,
            DefaultReadLevel::Zones { count: 2 },
        ];
        for read_level in levels {
            let policy = Policy {
                read_level,
                ..Policy::default()
            };
            let wire = to_wire(&catalog(), &policy);
            let change = change_from_wire(&catalog(), &wire, false).unwrap();
            assert_eq!(change.read_level, Some(read_level));
            assert_eq!(decode("", wire).unwrap(), policy);
        }
        let omitted = change_from_wire(&catalog(), &pb::Policy::default(), false).unwrap();
        assert_eq!(omitted.read_level, None);
    }

    #[test]
    fn invalid_default_read_level_is_rejected() {
        let policy = |read_level: &str, read_max_age_ms, read_zones| pb::Policy {
            read_level: read_level.to_owned(),
            read_max_age_ms,
            read_zones,
            ..pb::Policy::default()
        };
        for bad in [
            policy("newest", 0, 0),
            policy("eventual", 5, 0),
            policy("session", 0, 2),
            policy("zones", 0, 70_000),
            policy("", 0, 2),
        ] {
            assert!(decode("", bad.clone()).is_err(), "{bad:?}");
            assert!(change_from_wire(&catalog(), &bad, false).is_err());
        }
    }

    #[test]
    fn alter_changes_only_specified_settings_and_can_remove_the_lag_limit() {
        let change =
            |policy: pb::Policy, no_max_lag| change_from_wire(&catalog(), &policy, no_max_lag);
        let nothing = change(pb::Policy::default(), false).unwrap();
        assert_eq!(nothing, PolicyChange::default());
        let bounded = pb::Policy {
            max_lag_ms: 500,
            on_breach: "reject".to_owned(),
            ..pb::Policy::default()
        };
        let changed = change(bounded.clone(), false).unwrap();
        assert_eq!(changed.max_lag_ms, Some(Some(500)));
        assert_eq!(changed.on_breach, Some(OnLagExceeded::Reject));
        assert!(change(bounded, true).is_err(), "a bound and none");
        let unbounded = change(pb::Policy::default(), true).unwrap();
        assert_eq!(unbounded.max_lag_ms, Some(None));
    }

    #[test]
    fn alter_request_allows_only_one_action() {
        let convert = |request: pb::KeyspaceAlterRequest| alter_from_wire(&catalog(), &request);
        let promote = pb::KeyspaceAlterRequest {
            promote: "b".to_owned(),
            force: true,
            ..pb::KeyspaceAlterRequest::default()
        };
        let (zone, force) = (ZoneId(2), true);
        assert_eq!(
            convert(promote.clone()).unwrap(),
            AlterAction::Promote { zone, force }
        );
        let both = pb::KeyspaceAlterRequest {
            cancel: true,
            ..promote.clone()
        };
        assert!(convert(both).is_err());
        let unknown_zone = pb::KeyspaceAlterRequest {
            promote: "nowhere".to_owned(),
            ..promote
        };
        assert!(convert(unknown_zone).is_err());
        let forced = pb::KeyspaceAlterRequest {
            force: true,
            ..pb::KeyspaceAlterRequest::default()
        };
        assert!(convert(forced).is_err(), "force of nothing");
    }

    #[test]
    fn empty_request_yields_the_default_async_policy() {
        assert_eq!(from_wire(&catalog(), "", None).unwrap(), Policy::default());
    }

    #[test]
    fn unknown_names_and_conflicting_modes_are_rejected() {
        let assert_rejected = |policy: pb::Policy| assert!(decode("", policy).is_err());
        assert_rejected(pb::Policy {
            mode: "quorum".to_owned(),
            ..pb::Policy::default()
        });
        assert_rejected(pb::Policy {
            ack: "none".to_owned(),
            ..pb::Policy::default()
        });
        assert_rejected(pb::Policy {
            zones: vec!["c".to_owned()],
            ..pb::Policy::default()
        });
        assert_rejected(pb::Policy {
            home: "c".to_owned(),
            ..pb::Policy::default()
        });
        let sync = pb::Policy {
            mode: "sync".to_owned(),
            ..pb::Policy::default()
        };
        assert!(decode("async", sync.clone()).is_err());
        assert!(decode("sync", sync).is_ok());
    }
}
