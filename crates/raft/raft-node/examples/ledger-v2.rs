//! The next version of `ledger`: a transfer may have a fee, and an account can be closed. Restart
//! the nodes of `ledger` with it, one after the other, and with their directories:
//!
//! ```text
//! cargo run --example ledger-v2 -- 1 data/ledger1     t2 alice bob 10 1     a transfer with a fee
//!                                                     c1 close bob
//!                                                     compare               of the nodes' states
//! ```
//!
//! Plain transfers work throughout. The new commands are rejected until all nodes are upgraded, and
//! before the first of them, any node can return to `ledger`.

use std::collections::BTreeMap;
use std::error::Error;

use raft_node::{Node, Settings, Typed, TypedState};
use serde::{Deserialize, Serialize};

/// The balances. The account `bank` issues the money, so it alone may be overdrawn.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger(BTreeMap<String, i128>);

/// The first version had only transfers. Without a tag, they are encoded as they were. But serde
/// cannot read `u128`, `IpAddr` and some other types in an untagged enum, so better begin with a
/// plain one.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Command {
    Transfer {
        from: String,
        to: String,
        amount: u64,
        #[serde(default)]
        fee: u64,
    },
    Close {
        close: String,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Receipt {
    Paid { left: i128 },
    InsufficientFunds,
    Closed { returned: i128 },
}

impl Ledger {
    fn balance(&self, account: &str) -> i128 {
        self.0.get(account).copied().unwrap_or(0)
    }

    fn add(&mut self, account: &str, amount: i128) {
        *self.0.entry(account.to_owned()).or_default() += amount;
    }
}

impl TypedState for Ledger {
    type Command = Command;
    type Output = Receipt;
    const VERSION: u16 = 1;

    fn required_version(command: &Command) -> u16 {
        match command {
            Command::Transfer { fee: 0, .. } => 0,
            Command::Transfer { .. } | Command::Close { .. } => 1,
        }
    }

    fn apply(&mut self, command: Command) -> Receipt {
        match command {
            Command::Transfer { from, to, amount, fee } => {
                let amount = i128::from(amount);
                let fee = i128::from(fee);
                if from != "bank" && self.balance(&from) < amount + fee {
                    return Receipt::InsufficientFunds;
                }

                self.add(&from, -amount - fee);
                self.add(&to, amount);
                // The first version would not create this account.
                if fee > 0 {
                    self.add("fees", fee);
                }
                Receipt::Paid { left: self.balance(&from) }
            }
            Command::Close { close } => {
                let returned = self.0.remove(&close).unwrap_or(0);
                self.add("bank", returned);
                Receipt::Closed { returned }
            }
        }
    }
}

fn respond(node: &Node<Typed<Ledger>>, line: &str) -> Result<String, Box<dyn Error>> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (name, command) = match words[..] {
        ["compare"] => return Ok(node.compare_states()?.to_string()),
        [account] => {
            let account = account.to_owned();
            return Ok(node.read(move |ledger| ledger.balance(&account))?.to_string());
        }
        [name, "close", account] => (name, Command::Close { close: account.into() }),
        [name, from, to, amount, ref fee @ ..] if fee.len() <= 1 => {
            let amount = amount.parse()?;
            let fee = fee.first().map_or(Ok(0), |fee| fee.parse())?;
            (name, Command::Transfer { from: from.into(), to: to.into(), amount, fee })
        }
        _ => {
            return Err("expected NAME FROM TO AMOUNT [FEE], NAME close ACCOUNT, or ACCOUNT".into());
        }
    };

    let receipt = node.execute_once(name, &command).wait()?;
    Ok(format!("{receipt:?}"))
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [id, dir] = args.as_slice() else { return Err("usage: ledger-v2 ID DIR".into()) };

    let port = std::env::var("LEDGER_PORT").map_or(Ok(7300), |port| port.parse::<u64>())?;
    let members = (1..=3).map(|id| (id, format!("127.0.0.1:{}", port + id)));
    let settings = Settings::new("ledger", id.parse()?, members, dir);
    let node = Node::start_typed(settings, Ledger::default())?;

    for line in std::io::stdin().lines() {
        match respond(&node, &line?) {
            Ok(response) => println!("{response}"),
            Err(why) => println!("error: {why}"),
        }
    }
    Ok(())
}
