package raftio

// Layers is for the tests that need a snapshot.Receiver, which imports this package.
var Layers = layers
