package main

import (
	"context"
	"crypto/sha256"
	_ "embed"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

const (
	modulePath    = "github.com/zeoraid/raidstorage"
	switchPackage = modulePath + "/internal/mutant"
	// targets are the packages that delete, overwrite or choose data.
	targets = ". ./filestorage/... ./archive ./internal/mirror/... ./internal/replica/... ./internal/state/... ./internal/services/backups " +
		"./internal/base/horizon ./internal/base/txlink ./internal/call/argcheck ./internal/call/limits " +
		"./internal/inspect/points ./internal/inspect/siblings ./internal/inspect/sites " +
		"./internal/server/hosts/succession ./internal/server/process/autopack ./internal/server/process/packsize " +
		"./internal/server/restoring/consistent ./internal/server/restoring/migrate"
)

//go:embed testdata/mutant.go.txt
var switchSource string

// tree is the source with all mutants, as an overlay for the go command.
type tree struct {
	overlay string // the path of its description
	digest  string
	mutants []mutant
}

// goList returns the lines that go list prints.
func goList(ctx context.Context, format string, arguments ...string) ([]string, error) {
	cmd := exec.CommandContext(ctx, "go", append([]string{"list", "-tags", "long", "-f", format}, arguments...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == '\n' }), err
}

func instrument(ctx context.Context, work string) (*tree, error) {
	root, err := os.Getwd()
	if err != nil {
		return nil, err
	}
	paths, err := goList(ctx, `{{range .GoFiles}}{{$.Dir}}/{{.}}{{"\n"}}{{end}}`, strings.Fields(targets)...)
	if err != nil {
		return nil, err
	}
	t, digest, replaced := &tree{overlay: filepath.Join(work, "overlay.json")}, sha256.New(), make(map[string]string)
	add := func(name, text string) error {
		replaced[filepath.Join(root, name)] = filepath.Join(work, "source", name+".txt")
		return writeFile(replaced[filepath.Join(root, name)], []byte(text))
	}
	for _, path := range paths {
		name := strings.TrimPrefix(path, root+"/")
		if strings.HasSuffix(filepath.Dir(name), "test") { // helpers
			continue
		}
		source, err := os.ReadFile(path)
		if err != nil {
			return nil, err
		}
		text, mutants, err := mutate(name, source, len(t.mutants)+1)
		t.mutants = append(t.mutants, mutants...)
		if err == nil && mutants != nil {
			err = add(name, text)
		}
		if err != nil {
			return nil, err
		}
	}
	if err := add("internal/mutant/mutant.go", switchSource); err != nil {
		return nil, err
	}
	for _, m := range t.mutants {
		fmt.Fprintln(digest, m.file, m.change, m.text)
	}
	t.digest = fmt.Sprintf("%x", digest.Sum(nil))
	description, err := json.Marshal(map[string]any{"Replace": replaced})
	if err != nil {
		return nil, err
	}
	return t, writeFile(t.overlay, description)
}

func writeFile(path string, data []byte) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o777); err != nil {
		return err
	}
	return os.WriteFile(path, data, 0o666)
}
