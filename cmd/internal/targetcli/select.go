package targetcli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"kagami/client"
	"kagami/internal/escape"
	"kagami/messages"
)

// Selection chooses between a mirror's standing target and its return. The zero value matches both.
type Selection struct {
	Address string             // one or more of its bootstrap servers, or empty
	Topics  *messages.Patterns // matches one of its topics, or is nil
}

func (s Selection) matches(r *Report) bool {
	hasAddress := s.Address == "" || client.ShareAddress(s.Address, r.Address)
	return hasAddress && (s.Topics == nil || slices.ContainsFunc(r.topicNames(), s.Topics.Match))
}

// checkCovers fails if s leaves out topics of r, which an operator would not expect a removal to affect.
func (s Selection) checkCovers(r *Report) error {
	if s.Topics == nil || r.Phase.Ended() {
		return nil
	}
	if others := slices.DeleteFunc(r.topicNames(), s.Topics.Match); len(others) > 0 {
		return fmt.Errorf("nothing was changed, because %s also has %s; to remove it with all of its topics, "+
			"name it with --target instead of --topics", r.name(), messages.ShortList(others))
	}
	return nil
}

func (r *Report) topicNames() []string {
	names := []string{}
	for _, t := range r.Topics {
		if !t.Taken {
			names = append(names, t.Name)
		}
	}
	return names
}

func (r *Report) name() string {
	if r.Return != nil {
		return "the return to " + escape.OneLine(r.Address)
	}
	return "the target " + escape.OneLine(r.Address)
}

// errSelection marks the errors of a [Selection], which no retry resolves.
var errSelection = errors.New("choose one with --target or --topics")

// find returns the status of the target that c.Selection means. A running one goes before one that has ended.
func (c Command) find(ctx context.Context) (*Report, error) {
	var found []*Report
	var names []string
	var missing error
	for _, isReturn := range []bool{false, true} {
		r, err := c.send(ctx, messages.TargetStatus, messages.TargetRequest{Return: isReturn})
		if errors.Is(err, kerr.ResourceNotFound) {
			missing = cmp.Or(missing, err)
			continue
		} else if err != nil {
			return nil, err
		}
		names = append(names, r.name())
		if c.Selection.matches(r) {
			found = append(found, r)
		}
	}
	both := strings.Join(names, " and ")
	running := slices.DeleteFunc(slices.Clone(found), func(r *Report) bool { return r.Phase.Ended() })
	switch {
	case len(names) == 0:
		return nil, missing
	case len(found) == 0:
		return nil, fmt.Errorf("no target matches, because mirror %s has only %s; %w", c.Mirror, both, errSelection)
	case len(running) > 1:
		return nil, fmt.Errorf("mirror %s has both %s; %w", c.Mirror, both, errSelection)
	case len(running) == 1:
		return running[0], nil
	case len(found) > 1:
		c.logf("Both %s have ended. To see the other one, name it with --target.", both)
	}
	if found[0].Phase == messages.TargetFinished { // its topics have yet to be reversed
		return found[0], nil
	}
	return found[len(found)-1], nil
}
