//! The rules of the bank. The key of an account is `BRANCH/ACCOUNT`, and ranges split only between branches.

use std::collections::BTreeMap;
use std::io;

use almadia_host::{Bytes, Keys, OnDisk, Placeable, Placed, Transactional};
use serde::{Deserialize, Serialize};

use crate::range::{Change, Range, attempt};

/// Only this account can be overdrawn. So the balances of each branch add up to 0.
pub const CASH: &str = "cash";

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Transfer {
    pub branch: String,
    pub from: String,
    pub to: String,
    pub amount: u32,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Refusal {
    OtherRange,
    SameAccount,
    TooLittleMoney,
}

pub type Handle = Placed<OnDisk<Range>>;
pub type Balances = BTreeMap<String, i64>;

/// Returns the prefix of all keys of a branch. No other branch begins with it.
pub fn first_key(branch: &str) -> String {
    branch.replace('%', "%25").replace('/', "%2F") + "/"
}

impl Transfer {
    pub fn new(branch: &str, from: &str, to: &str, amount: u32) -> Self {
        Self {
            branch: branch.into(),
            from: from.into(),
            to: to.into(),
            amount,
        }
    }

    fn accounts(&self) -> [String; 2] {
        [&self.from, &self.to].map(|it| first_key(&self.branch) + it)
    }
}

fn balance(range: &Range, key: &str) -> io::Result<i64> {
    attempt(|| {
        range
            .get(key)?
            .map_or(Ok(0), |it| Ok(i64::from_le_bytes(it[..].try_into()?)))
    })
}

fn plus(range: &Range, key: String, amount: i64) -> io::Result<(String, Bytes)> {
    let sum = balance(range, &key)?
        .checked_add(amount)
        .ok_or_else(|| io::Error::other("the balance is too large"))?;
    Ok((key, sum.to_le_bytes().to_vec().into()))
}

impl Transactional for Range {
    type Request = Transfer;
    type Response = Result<(), Refusal>;

    fn keys(transfer: &Transfer) -> Keys {
        Keys::of(transfer.accounts())
    }

    fn evaluate(&self, transfer: Transfer) -> io::Result<(Option<Bytes>, Self::Response)> {
        let ([from, to], amount) = (transfer.accounts(), i64::from(transfer.amount));
        if !self.owns(&from)? || !self.owns(&to)? {
            return Ok((None, Err(Refusal::OtherRange)));
        }
        if from == to {
            return Ok((None, Err(Refusal::SameAccount)));
        }
        if transfer.from != CASH && balance(self, &from)? < amount {
            return Ok((None, Err(Refusal::TooLittleMoney)));
        }
        let balances = vec![plus(self, from, -amount)?, plus(self, to, amount)?];
        Ok((Some(Change::Put(balances).into()), Ok(())))
    }
}

pub fn balances(range: &Range, branch: &str) -> io::Result<Result<Balances, Refusal>> {
    let (prefix, mut all) = (first_key(branch), Balances::new());
    if !range.owns(&prefix)? {
        return Ok(Err(Refusal::OtherRange));
    }
    for account in range.keys_below(&prefix)? {
        let amount = balance(range, &format!("{prefix}{account}"))?;
        all.insert(account, amount);
    }
    Ok(Ok(all))
}

impl Placeable for Range {
    /// The name of a branch.
    type Question = String;
    type Answer = Result<Result<Balances, Refusal>, String>;

    fn answer(&self, branch: String) -> Self::Answer {
        balances(self, &branch).map_err(|it| it.to_string())
    }

    fn size_bytes(&self) -> Option<u64> {
        self.table_bytes()
    }
}
