//! Random sequences of operations against a model.
