//! Tests that use the program and its manual from outside. They share one binary, which is linked once.
mod manual;
mod processes;
mod regressions;
