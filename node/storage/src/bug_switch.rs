//! The switch that turns on an injected bug: a deliberate defect that shows whether the tests
//! detect it.

use std::fmt;

/// Whether one injected bug is turned on. The default is off.
///
/// Without the Cargo feature `injected-bugs`, the type is zero-sized, `BugSwitch::ON` does not
/// exist and [`BugSwitch::is_on`] is constant `false`, so the compiler removes the faulty branches.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct BugSwitch {
    #[cfg(any(test, feature = "injected-bugs"))]
    is_on: bool,
}

#[cfg(any(test, feature = "injected-bugs"))]
impl BugSwitch {
    /// The bug is turned off.
    pub const OFF: Self = Self { is_on: false };
    /// The bug is turned on.
    pub const ON: Self = Self { is_on: true };

    /// Creates a switch in the given position.
    pub const fn new(is_on: bool) -> Self {
        Self { is_on }
    }

    /// Returns whether the bug is turned on.
    #[inline]
    pub const fn is_on(self) -> bool {
        self.is_on
    }
}

#[cfg(not(any(test, feature = "injected-bugs")))]
impl BugSwitch {
    /// The bug is turned off.
    pub const OFF: Self = Self {};

    /// Creates a switch that is off: this build contains no injected bugs.
    pub const fn new(_is_on: bool) -> Self {
        Self::OFF
    }

    /// Returns `false`: this build contains no injected bugs.
    #[inline]
    pub const fn is_on(self) -> bool {
        false
    }
}

#[cfg(not(any(test, feature = "injected-bugs")))]
const _: () = assert!(size_of::<BugSwitch>() == 0);

impl fmt::Debug for BugSwitch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.is_on(), formatter)
    }
}
