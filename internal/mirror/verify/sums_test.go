package verify_test

import (
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/internal/mirror/verify"
)

// New sums would make wrong data pass every later check (rule Q5).
func TestOnlyDataThatAnotherReplicaConfirmsGetsSums(t *testing.T) {
	t.Parallel()
	unlisted := verify.Report{Progress: verify.Progress{Findings: 1}}
	for name, c := range map[string]struct {
		script string
		opts   verify.Options
		from   verify.Report
		want   []string
	}{
		"equal":                           {script: "good | good", want: []string{"a", "b"}},
		"with KeepAll":                    {script: "good | good", opts: verify.Options{KeepAll: true}},
		"different":                       {script: "good | evil"},
		"alone":                           {script: "good"},
		"the other cannot be read":        {script: "good | good broken"},
		"flaws":                           {script: "good flawed | good flawed"},
		"objects that were not compared":  {script: "good unscanned | good", want: []string{"b"}},
		"missed by an earlier part":       {script: "good | good", opts: verify.Options{Missed: []string{"a"}}},
		"earlier finding that is unnamed": {script: "good | good", from: unlisted},
		"the other was packed further":    {script: "good | good packed", want: []string{"b"}},
		"only one has missed a pack":      {script: "good unpacked | good", want: []string{"b"}},
	} {
		m := newScripted(t, c.script)
		_, err := m.Run(t.Context(), c.opts, c.from)
		m.check(err)
		var got []string
		for _, r := range m.replicas {
			if v := r.adopted; v.Agreed && !slices.Contains(v.Except, uint64(scriptedTID)) {
				got = append(got, r.name)
			}
		}
		wantStrings(t, name, got, c.want...)
	}
}

func TestSumsRelyOnlyOnAReadThatWasWholeAndSteady(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		script                 string
		resumed, whole, steady bool
	}{
		{script: "good | good", whole: true, steady: true},
		{script: "good | good", resumed: true, steady: true},
		{script: "good unscanned | good", steady: true},
		{script: "good misreads | good", whole: true},
		{script: "good digests | good digests", whole: true, steady: true},
		{script: "good digests misreads | good digests", whole: true},
	} {
		m := newScripted(t, c.script)
		m.last++
		m.run(verify.Options{Resumed: c.resumed})
		if got := m.replicas[0].adopted; got.Whole != c.whole || got.Steady != c.steady {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}
