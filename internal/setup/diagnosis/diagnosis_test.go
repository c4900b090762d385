package diagnosis

import (
	"reflect"
	"testing"
)

// An earlier version has only the text, and must read the same facts from it.
func TestEarlierVersionsUnderstandTheText(t *testing.T) {
	t.Parallel()
	all := []Report{{}, {Text: "a member is slow"}, NoFailover("etcd has no quorum", ""), NoFailover("etcd is full", "; compact it")}
	for _, a := range all {
		for _, b := range all {
			want := Join(a, b)
			if got := Of(nil, want.Text); !reflect.DeepEqual(got, want) {
				t.Errorf("got %+v, want %+v", got, want)
			}
		}
	}
}

type fixedSource Report

func (s fixedSource) Diagnosis() Report { return Report(s) }

func TestReportAppliesOnlyToItsWarning(t *testing.T) {
	t.Parallel()
	source := fixedSource{Text: "reworded", Obstacle: "etcd is full"}
	for warning, want := range map[string]string{"reworded": "etcd is full", "a wrapper's own": "", "": ""} {
		if got := Of(source, warning); got.Text != warning || got.Obstacle != want {
			t.Errorf("%q: got %+v, want the obstacle %q", warning, got, want)
		}
	}
}
