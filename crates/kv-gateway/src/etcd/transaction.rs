//! `Txn`: transactions.

use kv_proto::{
    Compare, Header, Operation, OperationReply, Operator, Revision, RpcReply, Setting, Target,
    Transaction, TransactionReply, Write,
};

use super::Etcd;
use super::convert::{key_value, key_values, lease, revision, signed};
use super::kv::{delete, put, query, range_response};
use super::long_answers::{has_changed, revision_before};
use super::messages::{
    self, CompareResult, CompareTarget, CompareTargetUnion as Union, DeleteRangeResponse,
    PutResponse, RangeResponse, RequestOp, RequestOpRequest, ResponseHeader, ResponseOp,
    ResponseOpResponse, TxnRequest, TxnResponse,
};
use super::status::{EMPTY_KEY, KEY_NOT_FOUND, Result, Status, TOO_MANY_OPERATIONS};
use crate::calls::unexpected;
use crate::node::Node;

impl<N: Node> Etcd<N> {
    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse> {
        let write = self.txn_write(&request)?;
        match self.write(&write).await? {
            (header, RpcReply::Transaction(reply)) => Ok(self.txn_response(&header, reply)),
            _ => Err(unexpected().into()),
        }
    }

    pub(super) fn txn_write<'a>(&self, request: &'a TxnRequest) -> Result<Write<'a>> {
        // A transaction that may have been applied must not fail at a limit that is lower by now.
        let is_new = self.calls.first_attempt().is_none();
        let most = usize::try_from(self.calls.node().limit(Setting::MaxTxnOps)).ok();
        transaction(request, most.filter(|_| is_new).unwrap_or(usize::MAX)).map(Write::Transaction)
    }

    pub(super) fn txn_response(&self, header: &Header, reply: TransactionReply) -> TxnResponse {
        let before = revision_before(header, has_changed(&reply));
        let mut revisions =
            Revisions { current: revision(before), changed: revision(header.revision) };
        TxnResponse { header: Some(self.header(header)), ..response(reply, &mut revisions) }
    }
}

/// Converts a transaction that may have this number of operations. A nested one has what is left.
fn transaction(request: &TxnRequest, most: usize) -> Result<Transaction<'_>> {
    let TxnRequest { compare, success, failure } = request;
    let operations = compare.len().max(success.len()).max(failure.len());
    let left = most.checked_sub(operations).ok_or(TOO_MANY_OPERATIONS)?;
    let compare = compare.iter().map(comparison).collect::<Result<Vec<_>>>()?;
    Ok(Transaction::new(compare, branch(success, left)?).or_else(branch(failure, left)?))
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

fn comparison(compare: &messages::Compare) -> Result<Compare<'_>> {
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
    let with = |operator, target| {
        Ok(Compare::new(&compare.key, operator, target).up_to(&compare.range_end))
    };
    // A target of another kind counts as 0 or as the empty value.
    let union = compare.target_union.as_ref();
    let (number, target): (_, fn(u64) -> Target<'static>) =
        match CompareTarget::try_from(compare.target).map_err(unknown)? {
            CompareTarget::Value => {
                let value = match union {
                    Some(Union::Value(value)) => value.as_ref(),
                    _ => &[],
                };
                return with(operator, Target::Value(value));
            }
            CompareTarget::Lease => {
                let id = if let Some(Union::Lease(id)) = union { *id } else { 0 };
                return with(operator, Target::Lease(lease(id)));
            }
            CompareTarget::Version => match union {
                Some(Union::Version(number)) => (*number, Target::Version),
                _ => (0, Target::Version),
            },
            CompareTarget::Create => {
                let target = |number| Target::CreateRevision(Revision::new(number));
                match union {
                    Some(Union::CreateRevision(number)) => (*number, target),
                    _ => (0, target),
                }
            }
            CompareTarget::Mod => {
                let target = |number| Target::ModRevision(Revision::new(number));
                match union {
                    Some(Union::ModRevision(number)) => (*number, target),
                    _ => (0, target),
                }
            }
        };
    match (u64::try_from(number), operator) {
        (Ok(number), operator) => with(operator, target(number)),
        // Every key has more than a negative number, and none has the highest one.
        (Err(_), Operator::Greater | Operator::NotEqual) => {
            with(Operator::NotEqual, target(u64::MAX))
        }
        (Err(_), _) => with(Operator::Equal, target(u64::MAX)),
    }
}

/// The revisions in the answers to the operations of a transaction.
struct Revisions {
    /// What the next operation sees.
    current: i64,
    /// The revision of the changes.
    changed: i64,
}

/// Converts an answer. Its header is empty, as those of nested transactions are.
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
