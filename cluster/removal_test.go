package cluster

import "kagami/messages"

var testRemoval = messages.Removal{Reason: messages.RemovalFailback, Principal: "User:ops", Detail: "test"}
