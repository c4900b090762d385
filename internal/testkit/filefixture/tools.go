package filefixture

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
)

// Check runs filestorage.Check and returns the findings.
func Check(t testing.TB, path string, opts filestorage.InspectOptions) ([]filestorage.Finding, *filestorage.Report) {
	t.Helper()
	all, report := CheckAll(t, path, opts)
	return slices.DeleteFunc(all, func(f filestorage.Finding) bool { return f.Warning }), report
}

// CheckAll is like Check, but includes warnings.
func CheckAll(t testing.TB, path string, opts filestorage.InspectOptions) (all []filestorage.Finding, report *filestorage.Report) {
	t.Helper()
	opts.Found = func(f filestorage.Finding) { all = append(all, f) }
	report, err := filestorage.Check(t.Context(), path, opts)
	if err != nil {
		t.Fatal(err)
	}
	if report.Findings+report.Warnings != int64(len(all)) {
		t.Errorf("the report counts %d findings and %d warnings, there are %d in all", report.Findings, report.Warnings, len(all))
	}
	return all, report
}

// KindsOf counts the findings of each kind.
func KindsOf(all []filestorage.Finding) map[string]int {
	kinds := map[string]int{}
	for _, f := range all {
		kinds[f.Kind]++
	}
	return kinds
}

// Salvage runs Recover and returns the new file's path and the findings.
func Salvage(t testing.TB, path string, opts filestorage.InspectOptions) (string, []filestorage.Finding, *filestorage.Report, error) {
	t.Helper()
	var all []filestorage.Finding
	opts.Found = func(f filestorage.Finding) { all = append(all, f) }
	fresh := filepath.Join(t.TempDir(), "Fresh.fs")
	report, err := filestorage.Recover(t.Context(), path, fresh, opts)
	return fresh, all, report, err
}
