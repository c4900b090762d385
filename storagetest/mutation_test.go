package storagetest_test

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/zeoraid/raidstorage/storagetest"
)

// failedSubjects runs the cases of the given subjects concurrently, or all cases
// if there is none, and returns the failures by subject.
func failedSubjects(t *testing.T, f storagetest.Fixture, subjects ...string) map[string][]string {
	var (
		mu     sync.Mutex
		failed = map[string][]string{}
		wg     sync.WaitGroup
	)
	for _, c := range f.Cases() {
		if len(subjects) > 0 && !slices.Contains(subjects, c.Subject) {
			continue
		}
		wg.Go(func() {
			for _, failure := range runCase(t, c) {
				mu.Lock()
				failed[c.Subject] = append(failed[c.Subject], c.Name+": "+failure)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	return failed
}

func TestSuitePassesAWrapperWithoutDefects(t *testing.T) {
	t.Parallel()
	failed := failedSubjects(t, brokenFixture(func() *broken { return &broken{} }, 0))
	for subject, failures := range failed {
		t.Errorf("%s: %s", subject, strings.Join(failures, "\n"))
	}
}
