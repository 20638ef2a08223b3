package kraft

import (
	"errors"
	"maps"
	"slices"
)

// topicErrors is the error of a request that has failed for some topics and succeeded for the others. It reads and
// unwraps like the error of the first topic by name. The zero value has no errors.
type topicErrors struct{ byTopic map[string]error }

func (e *topicErrors) Error() string { return e.Unwrap().Error() }

func (e *topicErrors) Unwrap() error {
	return e.byTopic[slices.Min(slices.Collect(maps.Keys(e.byTopic)))]
}

// add records the first error of a topic. err may be nil.
func (e *topicErrors) add(topic string, err error) {
	if err == nil || e.byTopic[topic] != nil {
		return
	}
	if e.byTopic == nil {
		e.byTopic = map[string]error{}
	}
	e.byTopic[topic] = err
}

func (e *topicErrors) orNil() error {
	if len(e.byTopic) == 0 {
		return nil
	}
	return e
}

// SplitByTopic takes the error of [Controller.SetConfigs], [Cluster.CheckWritable] or [Cluster.Commit], which may be
// nil. If only some topics have failed, it calls fail for each and returns nil. Otherwise it returns err.
func SplitByTopic(err error, fail func(topic string, err error)) error {
	partial, ok := errors.AsType[*topicErrors](err)
	if !ok {
		return err
	}
	for topic, err := range partial.byTopic {
		fail(topic, err)
	}
	return nil
}
