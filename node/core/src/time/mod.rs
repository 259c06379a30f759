//! Time in the core. The core has no clock of its own: the server or the simulator passes the
//! current time with each input.

pub mod clock_sample;
pub mod cluster_clock;
pub mod op_id_clock;

/// A reading of the machine's monotonic clock and wall clock, which the server or the simulator
/// takes once for each input that it passes to the core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Now {
    /// Nanoseconds since an arbitrary start. This clock never goes back, and all timeouts are
    /// measured with it.
    pub mono_ns: u64,
    /// Wall-clock milliseconds since 1970. This clock may jump, and is used only for timestamps and
    /// display.
    pub wall_ms: u64,
}

/// The number of nanoseconds in a millisecond.
pub const MS: u64 = 1_000_000;

impl Now {
    /// Returns this time with the monotonic clock set back by `ms`.
    pub(crate) const fn earlier_by_ms(self, ms: u64) -> Self {
        Self {
            mono_ns: self.mono_ns.saturating_sub(ms.saturating_mul(MS)),
            ..self
        }
    }

    /// Returns the monotonic time, in nanoseconds, that is `ms` milliseconds from now.
    pub const fn after_ms(self, ms: u64) -> u64 {
        self.mono_ns.saturating_add(ms.saturating_mul(MS))
    }
}
