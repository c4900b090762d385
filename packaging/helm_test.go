package main

import (
	"bytes"
	"errors"
	"os"
	"testing"
)

// A chart can read only its own files, and Go's module archives leave out symbolic links.
func TestTheChartHasTheCurrentAlertRules(t *testing.T) {
	t.Parallel()
	current, currentErr := os.ReadFile("../monitoring/alerts.yml")
	copied, copiedErr := os.ReadFile("helm/alerts.yml")
	if err := errors.Join(currentErr, copiedErr); err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(copied, current) {
		t.Error("the rules differ; run: cp monitoring/alerts.yml packaging/helm")
	}
}
