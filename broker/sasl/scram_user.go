package sasl

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"kagami/messages"
)

// ScramUser is the parsed value of kagami.bootstrap.scram.
type ScramUser struct {
	Mechanism  messages.ScramMechanism
	Name       string
	Password   string
	Iterations int
}

var errScramUser = errors.New("must be SCRAM-SHA-256=[name=<user>,password=<password>] or SCRAM-SHA-512=[...]; " +
	"iterations=<number> may be added")

// ParseScramUser parses the syntax of kafka-storage --add-scram. Its errors never include the
// password.
func ParseScramUser(text string) (ScramUser, error) {
	out := ScramUser{Iterations: messages.ScramIterationsMin}
	name, rest, ok := strings.Cut(strings.TrimSpace(text), "=")
	switch name {
	case messages.ScramSHA256.String():
		out.Mechanism = messages.ScramSHA256
	case messages.ScramSHA512.String():
		out.Mechanism = messages.ScramSHA512
	default:
		ok = false
	}
	if !ok || !strings.HasPrefix(rest, "[") || !strings.HasSuffix(rest, "]") {
		return ScramUser{}, errScramUser
	}
	for pair := range strings.SplitSeq(rest[1:len(rest)-1], ",") {
		key, value, ok := strings.Cut(strings.TrimSpace(pair), "=")
		value = strings.Trim(value, `"`)
		switch {
		case !ok:
			return ScramUser{}, errScramUser
		case key == "name":
			out.Name = value
		case key == "password":
			out.Password = value
		case key == "iterations":
			n, err := strconv.Atoi(value)
			if err != nil || n < messages.ScramIterationsMin || n > messages.ScramIterationsMax {
				return ScramUser{}, fmt.Errorf("iterations must be from %d to %d",
					messages.ScramIterationsMin, messages.ScramIterationsMax)
			}
			out.Iterations = n
		default:
			return ScramUser{}, errScramUser
		}
	}
	if out.Name == "" || out.Password == "" {
		return ScramUser{}, errScramUser
	}
	return out, nil
}
