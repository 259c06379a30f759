//! Computes the result of a query from a scan, without the core's encodings and its search of JSON.

use bytes::Bytes;
use meridian_causal::{Content, SiblingSet};
use meridian_core::api::index_query::IndexSelection;
use meridian_core::catalog::conflict_policy::ConflictPolicy;
use meridian_core::catalog::indexes::{FieldType, Index, IndexField};
use meridian_core::indexes::terms;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::writes::{NUMBERS, TAGS, TEXTS, pick};
use crate::rng::RandomDraws;

/// The value of a field. The workload's numbers are whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FieldValue {
    Text(String),
    Number(i64),
}

/// The values of all fields, or `None` if a version cannot be indexed.
type Term = Option<Vec<FieldValue>>;

#[derive(Clone, Debug)]
pub(super) struct ModelQuery {
    pub(super) index: Index,
    tag: Option<&'static str>,
    equal: Vec<&'static str>,
    bounds: [Option<&'static str>; 2],
    lists_invalid: bool,
    pub(super) is_descending: bool,
    pub(super) conflicts: ConflictPolicy,
}

impl ModelQuery {
    pub(super) fn draw(index: &Index, rng: &mut SmallRng) -> Self {
        let draw_value = |field: &IndexField, rng: &mut SmallRng| match field.kind {
            FieldType::Text => pick(&TEXTS, rng),
            FieldType::Number => pick(&NUMBERS, rng),
        };
        let fields = index.definition.fields();
        let (fixed, rest) = fields.split_at(rng.index(fields.len() + 1));
        let policies = [
            ConflictPolicy::Siblings,
            ConflictPolicy::Newest { keep_ms: 0 },
        ];

        Self {
            index: index.clone(),
            tag: (index.definition.has_tags() && rng.chance(0.5)).then(|| pick(&TAGS, rng)),
            equal: fixed.iter().map(|field| draw_value(field, rng)).collect(),
            bounds: [(); 2].map(|()| {
                rest.first()
                    .filter(|_| rng.chance(0.3))
                    .map(|field| draw_value(field, rng))
            }),
            lists_invalid: rng.chance(0.1),
            is_descending: rng.chance(0.5),
            conflicts: rng.pick(&policies).copied().unwrap_or_default(),
        }
    }

    pub(super) fn selection(&self) -> IndexSelection {
        let equal: Vec<Bytes> = self.equal.iter().map(|value| Bytes::from(*value)).collect();
        let [from, to] = self.bounds.map(|bound| bound.map(str::as_bytes));
        let terms = terms::range(&self.index.definition, &equal, (from, to))
            .expect("the query fits its index");

        IndexSelection {
            index: self.index.clone(),
            tag: self.tag.map(Bytes::from),
            terms: if self.lists_invalid {
                terms::invalid_range()
            } else {
                terms
            },
        }
    }

    /// Returns the matches among the `scanned` keys, in the order of the query.
    pub(super) fn filter(&self, scanned: &[(Bytes, SiblingSet)]) -> Vec<(Bytes, SiblingSet)> {
        let mut matches = Vec::new();
        for (key, set) in scanned {
            let tag = self.index.definition.tag_of(key);
            let tag = tag.filter(|tag| self.tag.is_none_or(|only| only.as_bytes() == *tag));

            let visible = self.conflicts.read(set);
            let terms = visible
                .siblings()
                .iter()
                .flat_map(|sibling| self.terms(&sibling.content));
            let terms = terms.filter(|term| self.selects(term.as_deref()));
            let first = if self.is_descending {
                terms.max()
            } else {
                terms.min()
            };
            matches.extend(tag.zip(first).map(|order| ((order, key), set)));
        }

        matches.sort_by(|(a, _), (b, _)| {
            if self.is_descending {
                b.cmp(a)
            } else {
                a.cmp(b)
            }
        });
        matches
            .into_iter()
            .map(|((_, key), set)| (key.clone(), set.clone()))
            .collect()
    }

    fn selects(&self, term: Option<&[FieldValue]>) -> bool {
        let Some(term) = term.filter(|_| !self.lists_invalid) else {
            return term.is_none() && self.lists_invalid;
        };
        let mut values = self.index.definition.fields().iter().zip(term);
        let is_equal = self
            .equal
            .iter()
            .zip(values.by_ref())
            .all(|(text, (field, value))| parse(field, text).as_ref() == Some(value));

        let [from, to] = self.bounds;
        is_equal
            && values.next().is_none_or(|(field, value)| {
                from.is_none_or(|from| parse(field, from).as_ref() <= Some(value))
                    && to.is_none_or(|to| Some(value) < parse(field, to).as_ref())
            })
    }

    fn terms(&self, content: &Content) -> Vec<Term> {
        let tree: Value = match (content.map(), content.value()) {
            (Some(map), _) => {
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                let fields = map.fields().iter();
                fields
                    .map(|field| (text(&field.name), text(&field.value)))
                    .collect()
            }
            (None, Some(value)) => {
                match serde_json::from_slice::<Box<serde_json::value::RawValue>>(value) {
                    // A tree cannot hold all numbers, and only objects have fields.
                    Ok(json) => serde_json::from_str(json.get()).unwrap_or_default(),
                    Err(_) => return vec![None],
                }
            }
            (None, None) => return Vec::new(),
        };

        let mut terms = vec![Some(Vec::new())];
        for field in self.index.definition.fields() {
            let member = tree.get(&field.path).cloned().unwrap_or_default();
            let elements = member.as_array().cloned().unwrap_or_else(|| vec![member]);
            let values = elements
                .iter()
                .filter(|element| !element.is_null())
                .map(|element| parse(field, element.as_str()?));
            let extend = |value: Option<FieldValue>| {
                terms
                    .iter()
                    .map(move |term: &Term| Some([term.clone()?, vec![value.clone()?]].concat()))
            };
            terms = values.flat_map(extend).collect();
        }
        if terms.contains(&None) {
            vec![None]
        } else {
            terms
        }
    }
}

fn parse(field: &IndexField, text: &str) -> Option<FieldValue> {
    match field.kind {
        FieldType::Text => Some(FieldValue::Text(text.to_owned())),
        FieldType::Number => text
            .trim_end_matches(".0")
            .parse()
            .ok()
            .map(FieldValue::Number),
    }
}
