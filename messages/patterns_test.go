package messages

import (
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPatternsMatchWholeNames(t *testing.T) {
	tests := []struct {
		list, name, by string
	}{
		{"orders", "orders", "orders"},
		{"orders", "orders-eu", ""},
		{"orders-.*, pay", "orders-eu", "orders-.*"},
		{" a|b ,c", "b", "a|b"},
		{"a|ab", "ab", "a|ab"},
		{"(?i)Orders,x", "ORDERS", "(?i)Orders"},
		{"(?i)a,b", "B", ""},
		{"a.b", "axb", "a.b"},
		{"", "a", ""},
		{"__.*", "__mirror_state", "__.*"},
		{".*", "a\nb", ".*"},
		{"a$,b", "a\n", ""},
	}
	for _, tt := range tests {
		p, err := CompilePatterns(ParseList(tt.list))
		if err != nil {
			t.Fatalf("%q: %v", tt.list, err)
		}
		by, ok := p.MatchedBy(tt.name)
		if by != tt.by || ok != (tt.by != "") || p.Match(tt.name) != ok {
			t.Errorf("%q on %q: by %q %v, want %q", tt.list, tt.name, by, ok, tt.by)
		}
	}
}

func TestInvalidPatternsAreRejected(t *testing.T) {
	for _, item := range []string{"[", "a)(b", "a,b", "", " a", `(?=a)`, "*"} {
		if _, err := CompilePatterns([]string{"ok", item}); !errors.Is(err, ErrInvalidRegex) {
			t.Errorf("%q: %v", item, err)
		}
	}
}

func TestStartAndStopMovePatternsBetweenLists(t *testing.T) {
	type lists = TopicPatterns
	tests := []struct {
		name  string
		edit  func(lists) lists
		start map[string]string
		want  lists
	}{
		{"default exclude is kept", func(l lists) lists { return l.Start([]string{"a"}, []string{"b"}) }, nil,
			lists{Include: []string{"a"}, Exclude: []string{"__.*", "b"}}},
		{"start adds both patterns", func(l lists) lists {
			return l.Start([]string{"orders-.*"}, []string{"orders-internal"})
		}, nil,
			lists{Include: []string{"orders-.*"}, Exclude: []string{"__.*", "orders-internal"}}},
		{"stop moves the pattern to exclude", func(l lists) lists { return l.Stop([]string{".*"}) },
			map[string]string{MirrorTopicsIncludeConfig: ".*"},
			lists{Include: []string{}, Exclude: []string{"__.*", ".*"}}},
		{"start moves the pattern back", func(l lists) lists {
			return l.Stop([]string{".*"}).Start([]string{".*"}, nil)
		},
			map[string]string{MirrorTopicsIncludeConfig: "x, .*"},
			lists{Include: []string{"x", ".*"}, Exclude: []string{"__.*"}}},
		{"both lists in one request: exclude last", func(l lists) lists {
			return l.Start([]string{"a"}, []string{"a"})
		}, nil,
			lists{Include: []string{}, Exclude: []string{"__.*", "a"}}},
		{"explicitly empty exclude", func(l lists) lists { return l.Start([]string{"a", "a"}, nil) },
			map[string]string{MirrorTopicsExcludeConfig: ""}, lists{Include: []string{"a"}, Exclude: nil}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			got := tt.edit(EffectiveTopicPatterns(tt.start, nil))
			if !slices.Equal(got.Include, tt.want.Include) || !slices.Equal(got.Exclude, tt.want.Exclude) {
				t.Fatalf("got %v", got)
			}
		})
	}
}

func TestDiscoverySkipsExcludedAndInternalTopics(t *testing.T) {
	s, err := TopicPatterns{Include: []string{".*"}, Exclude: []string{"b"}}.Compile()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{"a": true, "b": false, MirrorStateTopic: false} {
		if s.Discovers(name) != want {
			t.Errorf("%s: want %v", name, want)
		}
	}
	if (TopicSelector{}).Discovers("a") {
		t.Error("a topic was discovered without an include pattern")
	}
}

func TestStartOverridesEarlierStop(t *testing.T) {
	l := EffectiveTopicPatterns(nil, nil).Start([]string{"orders-.*", "pay"}, []string{"orders-secret"})
	l = l.Stop([]string{".*", "orders-secret"}).Start([]string{"orders-.*"}, nil).Stop([]string{"orders-us"})
	s, err := l.Compile()
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]bool{
		"orders-eu": true, "orders-us": false, "orders-secret": false, "pay": false,
	} {
		if s.Discovers(name) != want {
			t.Errorf("%s: want discovered=%v", name, want)
		}
	}
}

func TestRestartUndoesTheStopOfItsTopics(t *testing.T) {
	tests := []struct {
		name, include, stop string
		discovers, skips    string
	}{
		{"same pattern", ".*", ".*", "orders-2,pay", ""},
		{"wider pattern", "orders.*,pay.*", ".*", "orders-2,pay", "other"},
		{"narrower pattern", ".*", "orders.*", "orders-2,pay", ""},
		{"one of several includes", "orders.*,pay.*", "orders.*", "orders-2,pay", "other"},
		{"another stop remains", ".*", "orders.*,pay.*", "orders-2,other", "pay"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			l := EffectiveTopicPatterns(nil, nil).Start(ParseList(tt.include), []string{"orders-secret"})
			s, err := l.Stop(ParseList(tt.stop)).Stop(ParseList(tt.stop)).Restart([]string{"orders"}).Compile()
			if err != nil {
				t.Fatal(err)
			}
			for _, name := range ParseList(tt.discovers + ",orders-secret," + tt.skips) {
				if want := slices.Contains(ParseList(tt.discovers), name); s.Discovers(name) != want {
					t.Errorf("%s: want discovered=%v", name, want)
				}
			}
		})
	}
}

func TestResolutionOfAHoldSelectsOnlyItsTopic(t *testing.T) {
	require.Contains(t, HoldSourceDiverged.Resolution("m", "a.b"),
		`kagami mirror recover --force --mirror m --topics 'a\.b'`)
}

func TestSourceCannotAddToAnAdvisedCommand(t *testing.T) {
	require.Contains(t, AcceptSourceAdvice("m", "Ab-9_z"), "=Ab-9_z if")
	for _, id := range []string{"x; reboot", "$(reboot)", "x --set bootstrap.servers=evil:1", "x\nreboot"} {
		require.Contains(t, AcceptSourceAdvice("m", id), "=CLUSTER_ID if")
	}
}
