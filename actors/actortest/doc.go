// Package actortest provides in-memory test doubles and fixtures for the actor packages: a
// coordinator log ([StateLog]) and message buses ([LocalBus], [ScriptedBus]).
package actortest
