package kafkacli

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"kagami/client"
	"kagami/fsm/protection"
)

// MirrorOptions holds the options of [RunMirrorAction]. Each has the meaning of kafka-cluster-mirrors'
// option of the same name, except that JSON applies to every action.
type MirrorOptions struct {
	Mirror, Topics, Exclude           string
	JSON, Failed, DryRun, Wait, Force bool
	All                               bool                  // do not shorten lists of topics
	Connection                        protection.Connection // for the commands that the output recommends
}

// RunMirrorAction runs an action of kafka-cluster-mirrors other than create and stop, such as "pause",
// for kagami mirror. It never connects to the source. The caller validates the options.
func RunMirrorAction(ctx context.Context, c *client.Client, name string, o MirrorOptions, s Streams) error {
	t := &mirrorsTool{Streams: s, MirrorOptions: o, client: c, pollInterval: waitPollInterval, native: true}
	actions := mirrorActions()
	err := actions[slices.IndexFunc(actions, func(a action) bool { return a.name == name })].run(t, ctx)
	if errors.Is(err, errPrinted) {
		return fmt.Errorf("could not %s all topics", name)
	}
	return err
}

// printJSON writes v to standard output as one line.
func (t *mirrorsTool) printJSON(v any) error {
	enc := json.NewEncoder(t.Out)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(v); err != nil {
		return fmt.Errorf("print JSON: %w", err)
	}
	return nil
}

func (t *mirrorsTool) printResultsJSON(results client.TopicResults) error {
	rejected := map[string]string{}
	for _, r := range results.Failed() {
		rejected[r.Topic] = r.Err.Error()
	}
	err := t.printJSON(map[string]any{
		"mirror":   t.Mirror,
		"topics":   append([]string{}, results.Accepted()...),
		"rejected": rejected,
	})
	if err == nil && len(rejected) > 0 {
		return errPrinted
	}
	return err
}
