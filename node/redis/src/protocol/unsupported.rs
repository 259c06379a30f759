//! The commands of a standalone Redis 7.2 that Meridian does not have. A client that sends one of them
//! needs the operator's attention, whereas one that sends a misspelled name fails on Redis too.

const COMMANDS: &str = "acl bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos blmpop bzmpop dump failover \
    fcall fcall_ro function geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro \
    geosearch geosearchstore getbit lastsave latency lcs lolwut memory migrate module monitor move object pfadd pfcount \
    pfmerge psync randomkey replicaof restore role save setbit shutdown sintercard slaveof sort sort_ro spublish \
    ssubscribe sunsubscribe swapdb sync waitaof xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread \
    xreadgroup xrevrange xsetid xtrim zdiff zdiffstore zinter zintercard zrangestore zunion";

/// The subcommands of `CLIENT`, `COMMAND`, `PUBSUB` and `SCRIPT`.
const SUBCOMMANDS: &str = "caching debug getkeys getkeysandflags getredir kill list no-evict no-touch pause reply \
    shardchannels shardnumsub tracking trackinginfo unblock unpause";

/// Returns the name of the command in lower case, if Redis has it and Meridian does not.
pub(crate) fn command(name: &[u8]) -> Option<&'static str> {
    find(COMMANDS, name)
}

pub(crate) fn is_subcommand(name: &[u8]) -> bool {
    find(SUBCOMMANDS, name).is_some()
}

fn find(names: &'static str, name: &[u8]) -> Option<&'static str> {
    let mut names = names.split(' ');
    names.find(|known| known.as_bytes().eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_supported_or_misspelled_command_is_listed() {
        for spec in crate::commands::ALL {
            assert_eq!(command(spec.name.as_bytes()), None);
        }
        assert_eq!((command(b"XAdd"), command(b"xad")), (Some("xadd"), None));
    }
}
