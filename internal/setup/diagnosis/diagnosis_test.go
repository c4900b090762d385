package diagnosis

import "testing"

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
