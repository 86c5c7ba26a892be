//! Links an idempotency key to the publication without history that has used it first.
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::message::OperationId;

/// The protocol version from which a slot stores an [`Origin`] with each key, and receivers recognise its publisher.
pub(crate) const PROTOCOL_OF_ORIGINS: u16 = 9;

/// Identifies a publication without history. It fits into the operation that a slot stores with an idempotency key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The [short form](Self::shorten) of its publisher's node.
    pub publisher: Incarnation,
    /// See [`orbweb_protocol::peer::NumberedPublication::number`].
    pub number: u64,
}

impl Origin {
    /// Folds an incarnation into 64 bits. The short form of the result is the same.
    pub fn shorten(node: Incarnation) -> Incarnation {
        Incarnation((node.0 >> 64) ^ u128::from(node.0 as u64))
    }

    /// No real operation has the number 0.
    pub(crate) fn to_operation(self) -> OperationId {
        let requester = Incarnation(u128::from(self.number) << 64 | self.publisher.0);
        OperationId { requester, number: 0 }
    }

    /// `None` for a real operation, and for the hash that release 0.7 stores: no node numbers that many publications.
    pub(crate) fn from_operation(OperationId { requester, number }: OperationId) -> Option<Self> {
        let publisher = Incarnation(u128::from(requester.0 as u64));
        let origin = Self { publisher, number: (requester.0 >> 64) as u64 };
        (number == 0 && origin.number < 1 << 48).then_some(origin)
    }
}
