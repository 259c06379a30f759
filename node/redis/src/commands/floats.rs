//! Commands that add to a floating-point number. They store the sum, so concurrent increments in
//! different zones are not summed.

use super::args::CommandArgs;
use crate::overlay::TxnOverlay;
use crate::protocol::floats;
use crate::protocol::reply::Reply;

pub(super) fn incrbyfloat(overlay: &mut TxnOverlay, args: CommandArgs<'_>) -> Result<Reply, Reply> {
    let found = overlay.string_value(args.key())?;
    let number = found
        .as_ref()
        .map_or(Ok(0.0), |found| floats::parse_argument(&found.bytes))?;
    let sum = floats::add(number, floats::parse_argument(args.at(2))?)?;
    overlay.put(
        args.key(),
        sum.clone(),
        found.and_then(|found| found.expires_at_ms),
    );
    Ok(Reply::Bulk(sum))
}

pub(super) fn hincrbyfloat(
    overlay: &mut TxnOverlay,
    args: CommandArgs<'_>,
) -> Result<Reply, Reply> {
    let (name, amount) = (args.at(2), floats::parse_argument(args.at(3))?);
    let number = overlay
        .named_fields(args.key(), [name])?
        .get(name)
        .map_or(Some(0.0), |text| floats::parse(text));
    let sum = floats::add(
        number.ok_or_else(|| Reply::error("ERR hash value is not a float"))?,
        amount,
    )?;
    overlay.write_fields(args.key(), [(name, Some(&sum))].into())?;
    Ok(Reply::Bulk(sum))
}
