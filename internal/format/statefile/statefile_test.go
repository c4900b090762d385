package statefile

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestFileAboveTheLimitIsRefusedByName(t *testing.T) {
	path := filepath.Join(t.TempDir(), "marks.json")
	if err := errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, MaxSize+1)); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadFile(path); err == nil || !strings.Contains(err.Error(), path) {
		t.Errorf("ReadFile: %v", err)
	}
}

func TestFileAboveTheLimitIsInvalidWithoutBeingRead(t *testing.T) {
	text, err := Encode("intact")
	if err != nil {
		t.Fatal(err)
	}
	if err := Validate(strings.NewReader(string(text)), int64(len(text))); err != nil {
		t.Errorf("Validate: %v", err)
	}
	if r := strings.NewReader(string(text)); Validate(r, MaxSize+1) == nil || r.Len() < len(text) {
		t.Error("a file above the limit was accepted or read")
	}
}
