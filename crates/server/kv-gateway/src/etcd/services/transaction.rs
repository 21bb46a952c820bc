//! `Txn`: converts transactions into the native protocol, and their results back.

use etcd_messages::{
    CompareResult, CompareTarget, CompareTargetUnion as Union, DeleteRangeResponse, PutResponse,
    RangeResponse, RequestOp, RequestOpRequest, ResponseHeader, ResponseOp, ResponseOpResponse,
    TxnRequest, TxnResponse,
};
use kv_proto::{
    Compare, Header, LimitKind, Operation, OperationReply, Operator, Revision, RpcReply, Setting,
    Target, Transaction, TransactionReply, Write,
};

use super::kv::{delete, put, query, range_response};
use super::writes::{has_changed, revision_before};
use crate::calls::unexpected;
use crate::etcd::basics::status::{EMPTY_KEY, KEY_NOT_FOUND, Result, Status, TOO_MANY_OPERATIONS};
use crate::etcd::encoding::convert::{key_value, key_values, lease, revision, signed};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

impl<N: Node> Etcd<N> {
    pub(crate) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        let write = self.txn_write(&request)?;
        match self.write(&write).await? {
            (header, RpcReply::Transaction(reply)) => Ok(self.txn_response(&header, reply)),
            _ => Err(unexpected().into()),
        }
    }

    pub(crate) fn txn_write<'a>(&self, request: &'a TxnRequest) -> Result<Write<'a>> {
        // A transaction that may have been applied must not fail at a limit that is lower by now.
        let is_new = self.calls.first_attempt().is_none();
        let limit =
            usize::try_from(self.calls.node().limit(Setting::MaxTxnOps)).unwrap_or(usize::MAX);
        let max_operations = if is_new { limit } else { usize::MAX };

        match transaction(request, max_operations) {
            Err(status) if status == TOO_MANY_OPERATIONS => {
                Err(LimitKind::TxnOperations.reached(limit as u64).into())
            }
            converted => converted.map(Write::Transaction),
        }
    }

    pub(crate) fn txn_response(&self, header: &Header, reply: TransactionReply) -> TxnResponse {
        let before = revision_before(header, has_changed(&reply));
        let mut revisions =
            Revisions { current: revision(before), changed: revision(header.revision) };
        TxnResponse { header: Some(self.header(header)), ..response(reply, &mut revisions) }
    }
}

/// Converts a transaction that may have this number of operations. A nested one has what is left.
fn transaction(request: &TxnRequest, max_operations: usize) -> Result<Transaction<'_>> {
    let TxnRequest { compare, success, failure } = request;
    let operations = compare.len().max(success.len()).max(failure.len());
    let left = max_operations.checked_sub(operations).ok_or(TOO_MANY_OPERATIONS)?;

    let compare = compare.iter().map(comparison).collect::<Result<Vec<_>>>()?;
    let then = branch(success, left)?;
    let otherwise = branch(failure, left)?;
    Ok(Transaction::new(compare, then).or_else(otherwise))
}

fn branch(operations: &[RequestOp], left: usize) -> Result<Vec<Operation<'_>>> {
    operations.iter().map(|it| operation(it, left)).collect()
}

fn operation(operation: &RequestOp, left: usize) -> Result<Operation<'_>> {
    Ok(match &operation.request {
        Some(RequestOpRequest::RequestRange(request)) => query(request)?.into(),
        Some(RequestOpRequest::RequestPut(request)) => put(request)?.into(),
        Some(RequestOpRequest::RequestDeleteRange(request)) => delete(request)?.into(),
        Some(RequestOpRequest::RequestTxn(request)) => transaction(request, left)?.into(),
        None => return Err(KEY_NOT_FOUND),
    })
}

fn comparison(compare: &etcd_messages::Compare) -> Result<Compare<'_>> {
    if compare.key.is_empty() {
        return Err(EMPTY_KEY);
    }

    let unknown = |_| Status::invalid("etcdserver: unknown comparison");
    let operator = match CompareResult::try_from(compare.result).map_err(unknown)? {
        CompareResult::Equal => Operator::Equal,
        CompareResult::Greater => Operator::Greater,
        CompareResult::Less => Operator::Less,
        CompareResult::NotEqual => Operator::NotEqual,
    };

    // An operand that does not match the target counts as 0, or as the empty value.
    let operand = compare.target_union.as_ref();
    let (operator, target) = match CompareTarget::try_from(compare.target).map_err(unknown)? {
        CompareTarget::Value => {
            let value: &[u8] = if let Some(Union::Value(value)) = operand { value } else { &[] };
            (operator, Target::Value(value))
        }
        CompareTarget::Lease => {
            let id = if let Some(Union::Lease(id)) = operand { *id } else { 0 };
            (operator, Target::Lease(lease(id)))
        }
        CompareTarget::Version => {
            let number = if let Some(Union::Version(number)) = operand { *number } else { 0 };
            let (operator, number) = unsigned_comparison(operator, number);
            (operator, Target::Version(number))
        }
        CompareTarget::Create => {
            let number =
                if let Some(Union::CreateRevision(number)) = operand { *number } else { 0 };
            let (operator, number) = unsigned_comparison(operator, number);
            (operator, Target::CreateRevision(Revision::new(number)))
        }
        CompareTarget::Mod => {
            let number = if let Some(Union::ModRevision(number)) = operand { *number } else { 0 };
            let (operator, number) = unsigned_comparison(operator, number);
            (operator, Target::ModRevision(Revision::new(number)))
        }
    };

    Ok(Compare::new(&compare.key, operator, target).up_to(&compare.range_end))
}

/// Returns a comparison with an unsigned number that has the same result as this one.
///
/// A comparison with a negative number is true for every key, or for none. No key reaches
/// `u64::MAX`, so comparisons with that number express both.
fn unsigned_comparison(operator: Operator, number: i64) -> (Operator, u64) {
    match (u64::try_from(number), operator) {
        (Ok(number), _) => (operator, number),
        (Err(_), Operator::Greater | Operator::NotEqual) => (Operator::NotEqual, u64::MAX),
        (Err(_), _) => (Operator::Equal, u64::MAX),
    }
}

/// The revisions in the responses to the operations of a transaction.
struct Revisions {
    /// What the next operation sees.
    current: i64,
    /// The revision of the changes.
    changed: i64,
}

/// Converts a response. Its header is empty, as those of nested transactions are.
fn response(reply: TransactionReply, revisions: &mut Revisions) -> TxnResponse {
    let responses = reply.replies.into_iter().map(|reply| {
        let response = match reply {
            OperationReply::Put(put) => {
                revisions.current = revisions.changed;
                ResponseOpResponse::ResponsePut(PutResponse {
                    header: Some(revisions.header()),
                    prev_kv: put.prev.map(key_value),
                })
            }
            OperationReply::Delete(delete) => {
                if delete.deleted > 0 {
                    revisions.current = revisions.changed;
                }
                ResponseOpResponse::ResponseDeleteRange(DeleteRangeResponse {
                    header: Some(revisions.header()),
                    deleted: signed(delete.deleted),
                    prev_kvs: key_values(delete.prev),
                })
            }
            OperationReply::Range(range) => ResponseOpResponse::ResponseRange(RangeResponse {
                header: Some(revisions.header()),
                ..range_response(range)
            }),
            OperationReply::Transaction(nested) => {
                ResponseOpResponse::ResponseTxn(response(nested, revisions))
            }
            // A later release of `kv-proto` may have more.
            _ => return ResponseOp::default(),
        };
        ResponseOp { response: Some(response) }
    });

    TxnResponse {
        succeeded: reply.succeeded,
        responses: responses.collect(),
        header: Some(ResponseHeader::default()),
    }
}

impl Revisions {
    fn header(&self) -> ResponseHeader {
        ResponseHeader { revision: self.current, ..ResponseHeader::default() }
    }
}
