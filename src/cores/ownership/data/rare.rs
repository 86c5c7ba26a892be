//! A value that is usually empty, and then takes one word.
use std::ops::{Deref, DerefMut};

/// A value that is usually empty. It can always be read. The first change makes room for it.
#[derive(Clone, Debug)]
pub struct Rare<T>(Option<Box<T>>);

/// A type that has an empty value.
pub trait HasNothing: Default + PartialEq + 'static {
    /// The empty value.
    const NOTHING: &'static Self;
}

impl<T: HasNothing> Rare<T> {
    pub(crate) fn new(value: T) -> Self {
        Self((value != *T::NOTHING).then(|| Box::new(value)))
    }

    /// Whether it has no room of its own.
    pub(crate) fn is_bare(&self) -> bool {
        self.0.is_none()
    }

    /// The value to change it, unless it has no room of its own.
    pub(crate) fn existing(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Gives its room back if it is empty.
    pub(crate) fn tidy(&mut self) {
        self.0.take_if(|value| **value == *T::NOTHING);
    }

    /// Takes the value out, and leaves an empty one.
    pub(crate) fn take(&mut self) -> T {
        self.0.take().map_or_else(T::default, |value| *value)
    }
}

impl<T> Default for Rare<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: HasNothing> Deref for Rare<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::NOTHING)
    }
}

impl<T: HasNothing> DerefMut for Rare<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: HasNothing> PartialEq for Rare<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    impl HasNothing for BTreeSet<u8> {
        const NOTHING: &'static Self = &Self::new();
    }

    #[test]
    fn nothing_takes_no_room_of_its_own() {
        let mut rare = Rare::new(BTreeSet::new());
        assert!(rare.is_empty() && rare.0.is_none());
        rare.insert(1);
        assert!(rare.contains(&1) && rare != Rare::default());
        rare.remove(&1);
        assert!(rare.0.is_some() && rare == Rare::default(), "what it holds is compared");
        rare.tidy();
        assert!(rare.0.is_none());
    }

    #[test]
    fn what_is_there_can_be_taken() {
        let mut rare = Rare::new(BTreeSet::from([7]));
        assert_eq!(rare.take(), BTreeSet::from([7]));
        assert!(rare.0.is_none() && rare.take().is_empty());
    }
}
