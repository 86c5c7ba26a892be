//! Tests that use the program and its manual from outside. They share one binary, which is linked once.
mod dependency_rule;
mod manual;
mod processes;
mod regressions;
