//! [`Mistake`]: a bug that is injected on purpose, to test that the simulator finds it.
//!
//! A simulator that finds nothing may have a blind spot. Each of these bugs has occurred in some
//! implementation of Raft, or in its driver. Each must be found within a stated number of seeds.

use std::fmt;

use mutations::{Level, Mutation, PATCHES, Patch};

/// One injected bug. `D` lists the bugs of the simulation's driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake<D> {
    /// A bug in the driver, or in the simulated disk.
    Driver(D),
    /// A bug in the product, which only patched sources contain: see [`mutations`].
    Product(Mutation),
}

/// Mistakes of what drives the product in one of the two simulations.
pub trait DriverMutations: Copy + fmt::Debug + 'static {
    const ALL: &'static [Self];

    const LEVEL: Level;

    fn what(self) -> &'static str;
}

impl<D: DriverMutations> Mistake<D> {
    /// Returns every mistake that this simulation can find, those of the driver first.
    pub fn all() -> Vec<Self> {
        let patches = PATCHES.iter().filter(|it| mutations::IN_PRODUCT && it.found_by == D::LEVEL);
        let of_product = patches.flat_map(Patch::mutations).map(Self::Product);
        D::ALL.iter().copied().map(Self::Driver).chain(of_product).collect()
    }

    /// Returns the mistake of this name.
    ///
    /// # Errors
    ///
    /// If the name is unknown. The message lists the valid names.
    pub fn named(name: &str) -> Result<Self, String> {
        let all = Self::all();
        all.iter().find(|mistake| mistake.to_string() == name).copied().ok_or_else(|| {
            let names: Vec<_> = all.iter().map(ToString::to_string).collect();
            format!("unknown mistake {name:?}: expected one of {}", names.join(", "))
        })
    }

    pub fn what(self) -> &'static str {
        match self {
            Self::Driver(mutation) => mutation.what(),
            Self::Product(mutation) => mutation.what,
        }
    }

    /// Activates this bug on the current thread if it is a product bug, and deactivates any other.
    pub(crate) fn select(mistake: Option<Self>) {
        mutations::select(match mistake {
            Some(Self::Product(mutation)) => Some(mutation.name),
            Some(Self::Driver(_)) | None => None,
        });
    }
}

/// Shows the name on the command line: `early-persisted` for `EarlyPersisted`.
impl<D: fmt::Debug> fmt::Display for Mistake<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Driver(mutation) => format!("{mutation:?}"),
            Self::Product(mutation) => return f.write_str(mutation.name),
        };

        let words = name.char_indices().flat_map(|(at, letter)| {
            let hyphen = (at > 0 && letter.is_uppercase()).then_some('-');
            hyphen.into_iter().chain(letter.to_lowercase())
        });
        f.write_str(&words.collect::<String>())
    }
}

/// Declares the enum `DriverMutation` for one of the two simulations.
macro_rules! driver_mutations {
    (
        $(#[$attribute:meta])*
        in $level:path: $($mutation:ident: $what:literal,)*
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum DriverMutation {
            $(#[doc = $what] $mutation,)*
        }

        impl $crate::mistake::DriverMutations for DriverMutation {
            const ALL: &'static [Self] = &[$(Self::$mutation),*];
            const LEVEL: mutations::Level = $level;

            fn what(self) -> &'static str {
                match self { $(Self::$mutation => $what,)* }
            }
        }
    };
}
pub(crate) use driver_mutations;
