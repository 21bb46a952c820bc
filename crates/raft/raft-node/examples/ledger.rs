//! A replicated ledger whose transfers are applied exactly once. Start three of these, and type
//! into any of them:
//!
//! ```text
//! cargo run --example ledger -- 1 data/ledger1     t1 bank alice 100     a transfer, named t1
//! cargo run --example ledger -- 2 data/ledger2     alice                 a balance
//! cargo run --example ledger -- 3 data/ledger3
//! ```
//!
//! If a transfer gets no response, or its node is killed, repeat the line on any node. It prints
//! the result of the first attempt, and moves no money twice.

use std::collections::BTreeMap;
use std::error::Error;

use raft_node::{Node, Settings, Typed, TypedState};
use serde::{Deserialize, Serialize};

/// The balances. The account `bank` issues the money, so it alone may be overdrawn.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Ledger(BTreeMap<String, i128>);

#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) amount: u64,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum Receipt {
    Paid { left: i128 },
    InsufficientFunds,
}

impl Ledger {
    fn balance(&self, account: &str) -> i128 {
        self.0.get(account).copied().unwrap_or(0)
    }
}

impl TypedState for Ledger {
    type Command = Transfer;
    type Output = Receipt;

    fn apply(&mut self, Transfer { from, to, amount }: Transfer) -> Receipt {
        let amount = i128::from(amount);
        if from != "bank" && self.balance(&from) < amount {
            return Receipt::InsufficientFunds;
        }

        *self.0.entry(from.clone()).or_default() -= amount;
        *self.0.entry(to).or_default() += amount;
        Receipt::Paid { left: self.balance(&from) }
    }
}

fn respond(node: &Node<Typed<Ledger>>, line: &str) -> Result<String, Box<dyn Error>> {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        [name, from, to, amount] => {
            let transfer = Transfer { from: from.into(), to: to.into(), amount: amount.parse()? };
            // An async program writes `.await` in place of `.wait()`.
            let receipt = node.execute_once(name, &transfer).wait()?;
            Ok(format!("{receipt:?}"))
        }
        [account] => {
            let account = account.to_owned();
            let balance = node.read(move |ledger| ledger.balance(&account))?;
            Ok(balance.to_string())
        }
        _ => Err("expected NAME FROM TO AMOUNT, or ACCOUNT".into()),
    }
}

pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [id, dir] = args.as_slice() else { return Err("usage: ledger ID DIR".into()) };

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
