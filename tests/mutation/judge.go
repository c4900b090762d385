package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"
)

// A test with a mutant counts as hung after hangFactor times its usual time, plus hangMargin.
const (
	hangFactor = 4
	hangMargin = 10 * time.Second
)

// judge tries the tests that reach m, until one fails or they have used the budget.
func (s *suite) judge(ctx context.Context, m mutant, budget time.Duration) (verdict string, _ error) {
	tests := s.mostPromising(m)
	if len(tests) == 0 {
		return "SURVIVED: no test reaches it", nil
	}
	tried := 0
	for _, t := range tests {
		if t.CPU > budget && tried > 0 {
			continue
		}
		timeout := hangFactor*t.Wall + hangMargin
		result, err := s.run(ctx, t, fmt.Sprint("RAIDSTORAGE_MUTANT=", m.id), timeout)
		switch {
		case err != nil:
			return "", err
		case result.Wall >= timeout:
			return fmt.Sprintf("hung in %s %s", t.dir, t.name), nil
		case result.Failed:
			return fmt.Sprintf("killed by %s %s", t.dir, t.name), nil
		}
		budget, tried = budget-result.CPU, tried+1
	}
	return fmt.Sprintf("SURVIVED: %d of the %d tests that reach it, first %s %s", tried, len(tests), tests[0].dir, tests[0].name), nil
}

// mostPromising orders the tests that reach m. A test that reaches rare mutants in the same file is probably about that file.
func (s *suite) mostPromising(m mutant) []*test {
	promise := make(map[*test]float64)
	for _, other := range s.mutants {
		if other.file == m.file {
			distance := max(other.line-m.line, m.line-other.line)
			for _, t := range s.reaching[other.id] {
				promise[t] += 1 / float64(len(s.reaching[other.id])*(distance+10)) / (t.CPU + t.Wall/10).Seconds()
			}
		}
	}
	return slices.SortedFunc(slices.Values(s.reaching[m.id]), func(a, b *test) int { return cmp.Compare(promise[b], promise[a]) })
}
