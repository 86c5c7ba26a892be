//! A lazily allocated box for a value that is usually empty. While empty, it is the size of one pointer.
use std::ops::{Deref, DerefMut};

/// A value that is usually empty. Reads never allocate; the first mutable access does.
#[derive(Clone, Debug)]
pub struct LazyBox<T>(Option<Box<T>>);

/// A type with a constant empty value.
pub trait HasEmpty: Default + PartialEq + 'static {
    /// The value that readers see while nothing is allocated.
    const EMPTY: &'static Self;
}

impl<T: HasEmpty> LazyBox<T> {
    /// Allocates only if the value isn't empty.
    pub fn new(value: T) -> Self {
        Self((value != *T::EMPTY).then(|| Box::new(value)))
    }

    /// Whether the value has no heap allocation.
    pub fn is_unallocated(&self) -> bool {
        self.0.is_none()
    }

    /// Returns a mutable reference if the value is allocated. Never allocates.
    pub fn existing_mut(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }

    /// Frees the allocation if the value is empty.
    pub fn free_if_empty(&mut self) {
        self.0.take_if(|value| **value == *T::EMPTY);
    }

    /// Takes the value out and leaves an empty one.
    pub fn take(&mut self) -> T {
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
        assert!(lazy.0.is_some() && lazy == LazyBox::default(), "equality compares the contents");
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
