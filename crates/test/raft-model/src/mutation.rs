//! Bugs that can be injected into the driver, to test that the checker finds them.

/// One mistake, made whenever there is an opportunity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DriverMutation {
    /// A write is reported as durable the moment it is given out.
    AnswersBeforeTheSync,
    /// A node that starts again has forgotten whom it voted for.
    ForgetsTheVote,
    /// A node that starts again takes the last entry of its log for a torn one.
    CutsTheTail,
    /// The driver of a follower acknowledges entries as soon as they arrive.
    AcknowledgesOnReceipt,
    /// A write that replaces entries leaves those behind its own in the log.
    KeepsReplacedEntries,
}

impl DriverMutation {
    pub const ALL: [Self; 5] = [
        Self::AnswersBeforeTheSync,
        Self::ForgetsTheVote,
        Self::CutsTheTail,
        Self::AcknowledgesOnReceipt,
        Self::KeepsReplacedEntries,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::AnswersBeforeTheSync => "answers-before-the-sync",
            Self::ForgetsTheVote => "forgets-the-vote",
            Self::CutsTheTail => "cuts-the-tail",
            Self::AcknowledgesOnReceipt => "acknowledges-on-receipt",
            Self::KeepsReplacedEntries => "keeps-replaced-entries",
        }
    }

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mutation| mutation.name() == name)
    }
}
