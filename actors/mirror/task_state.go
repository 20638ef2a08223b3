package mirror

// taskState tracks a background task whose runs must not overlap. The zero value is taskIdle.
type taskState int8

const (
	taskIdle taskState = iota
	taskDue            // a run has been requested but has not started
	taskRunning
	taskRunningAndDue // another run was requested during the current one
)

func (s *taskState) running() bool { return *s == taskRunning || *s == taskRunningAndDue }

func (s *taskState) request() {
	if s.running() {
		*s = taskRunningAndDue
	} else {
		*s = taskDue
	}
}

func (s *taskState) finish() {
	if *s == taskRunningAndDue {
		*s = taskDue
	} else {
		*s = taskIdle
	}
}
