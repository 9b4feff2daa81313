//! Changes to a global database reach every region.
