//! A value that is usually empty, and then takes one word.
use std::ops::{Deref, DerefMut};

/// A value that is usually empty. It can always be read. The first change makes room for it.
#[derive(Clone, Debug)]
pub struct LazyBox<T>(Option<Box<T>>);

/// A type that has an empty value.
pub trait HasEmpty: Default + PartialEq + 'static {
    /// The empty value.
    const EMPTY: &'static Self;
}

impl<T: HasEmpty> LazyBox<T> {
    pub(crate) fn new(value: T) -> Self {
        Self((value != *T::EMPTY).then(|| Box::new(value)))
    }

    /// Whether it has no room of its own.
    pub(crate) fn is_unallocated(&self) -> bool {
        self.0.is_none()
    }

    /// The value to change it, unless it has no room of its own.
    pub(crate) fn existing_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Gives its room back if it is empty.
    pub(crate) fn free_if_empty(&mut self) {
        self.0.take_if(|value| **value == *T::EMPTY);
    }

    /// Takes the value out, and leaves an empty one.
    pub(crate) fn take(&mut self) -> T {
        self.0.take().map_or_else(T::default, |value| *value)
    }
}

impl<T> Default for LazyBox<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T: HasEmpty> Deref for LazyBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or(T::EMPTY)
    }
}

impl<T: HasEmpty> DerefMut for LazyBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

impl<T: HasEmpty> PartialEq for LazyBox<T> {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    impl HasEmpty for BTreeSet<u8> {
        const EMPTY: &'static Self = &Self::new();
    }

    #[test]
    fn an_empty_value_needs_no_allocation() {
        let mut lazy = LazyBox::new(BTreeSet::new());
        assert!(lazy.is_empty() && lazy.0.is_none());
        lazy.insert(1);
        assert!(lazy.contains(&1) && lazy != LazyBox::default());
        lazy.remove(&1);
        assert!(lazy.0.is_some() && lazy == LazyBox::default(), "what it holds is compared");
        lazy.free_if_empty();
        assert!(lazy.0.is_none());
    }

    #[test]
    fn take_returns_the_value_and_frees_the_allocation() {
        let mut lazy = LazyBox::new(BTreeSet::from([7]));
        assert_eq!(lazy.take(), BTreeSet::from([7]));
        assert!(lazy.0.is_none() && lazy.take().is_empty());
    }
}
