//! Estimates how much memory a request or response uses. The estimate also serves as a measure of
//! the CPU time needed to parse the request or encode the response.

use paxos_ssh_core::store::request::{Request, Response};
use paxos_ssh_core::store::txn::OpResult;
use paxos_ssh_interface::command::show::answer::{CommandResult, Page};

/// The fixed memory overhead of each element of a request, and of each key in a response.
pub(in crate::api) const ITEM_BYTES: usize = 192;

/// The largest request that is parsed on the connection's thread. That thread may also run the
/// node's event loop, so parsing a larger request there would delay heartbeats.
pub(in crate::api) const INLINE_REQUEST_BYTES_MAX: usize = 64 << 10;

/// The largest response that is encoded on the connection's thread. A larger response is encoded on
/// another thread, once memory has been reserved for it.
pub(in crate::api) const INLINE_RESPONSE_BYTES_MAX: usize = 256 << 10;

/// The assumed size of a report about the node, such as its status.
const REPORT_BYTES: usize = 16 << 10;

/// The memory that a response holds until it is encoded.
#[derive(Debug, Clone, Copy, Default)]
pub(in crate::api) struct Size {
    /// The bytes of keys and values. The response refers to the store's buffers instead of copying
    /// them. They cost extra memory only if a key is overwritten, because the response then keeps
    /// the old value alive.
    pub(in crate::api) shared: usize,
    /// The bytes allocated for this response alone.
    pub(in crate::api) own: usize,
}

impl Size {
    pub(in crate::api) fn total(self) -> usize {
        self.shared + self.own
    }

    pub(in crate::api) fn is_large(self) -> bool {
        self.total() > INLINE_RESPONSE_BYTES_MAX
    }

    #[inline]
    pub(in crate::api) fn of(response: &Response) -> Size {
        let items = match response {
            Response::Listed(page) => page.items.len(),
            Response::Txn(result) => result.results.as_deref().map_or(0, items_of),
            Response::Events(page) => page.events.len(),
            Response::Lease(lease) => lease.keys.len(),
            Response::Leases { leases, .. } => leases.len(),
            _ => 0,
        };
        Size { shared: response.bytes(), own: items * ITEM_BYTES }
    }

    pub(in crate::api) fn of_answer(answer: &CommandResult) -> Size {
        let own = |own| Size { shared: 0, own };
        match answer {
            CommandResult::Written { .. } | CommandResult::Short(..) => Size::default(),
            CommandResult::Value { record, .. } => {
                Size { shared: record.value.as_ref().map_or(0, |value| value.len()), own: 0 }
            }
            CommandResult::Item(item) => Size { shared: item.value.len(), own: 0 },
            CommandResult::Listed(Page { items, .. }, _) => {
                let keys = items.iter().map(|item| item.key.len());
                let values = items.iter().flat_map(|item| &item.value).map(|value| value.len());
                Size { shared: keys.chain(values).sum(), own: items.len() * ITEM_BYTES }
            }
            CommandResult::Text { text, .. } => own(text.len()),
            CommandResult::Lines(lines) => own(lines.iter().map(String::len).sum()),
            CommandResult::Users(report, _) => own(report.users.len() * 2 * ITEM_BYTES),
            CommandResult::Events(events) => own(events.len() * ITEM_BYTES),
            CommandResult::Response(both) => Size::of(&both.1),
            _ => own(REPORT_BYTES),
        }
    }
}

/// Counts a transaction's results, and the keys within them.
fn items_of(results: &[OpResult]) -> usize {
    let items_within = |result: &OpResult| match result {
        OpResult::Put { .. } => 0,
        OpResult::Delete { previous, .. } => previous.len(),
        OpResult::Get(found) => found.items.len(),
        OpResult::Txn { results, .. } => items_of(results),
    };
    results.len() + results.iter().map(items_within).sum::<usize>()
}

/// Returns the memory overhead of a decoded transaction, excluding its keys and values. Returns 0
/// for other requests.
#[inline]
pub(in crate::api) fn of_parts(request: &Request) -> usize {
    let mut parts = 0;
    if matches!(request, Request::Txn { .. }) {
        request.parts(&mut |_| parts += 1);
    }
    parts * ITEM_BYTES
}
