package main

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// markdownTool converts Markdown to manual pages. It is small and widely used.
const markdownTool = "github.com/cpuguy83/go-md2man/v2@v2.0.7"

// Installation paths of the documentation and the completion scripts.
const (
	manualPath     = "usr/share/man/"
	bashPath       = "usr/share/bash-completion/completions/zeoraid"
	zshPath        = "usr/share/zsh/vendor-completions/_zeoraid"
	fishPath       = "usr/share/fish/vendor_completions.d/zeoraid.fish"
	documentPath   = "usr/share/doc/zeoraid/"
	monitoring     = "monitoring/" // below documentPath
	licencesOfDeps = "LICENSES-of-libraries"
)

// buildDocs builds the manual pages and the completion scripts, and collects the documents. The
// zeoraid binary generates the parts that repeat its help.
func (b *build) buildDocs() error {
	program := b.program(host(), "zeoraid")
	for _, f := range []struct {
		path string
		args []string
	}{
		{manualPath + "man1/zeoraid.1", []string{"man"}},
		{bashPath, []string{"completion", "bash"}},
		{zshPath, []string{"completion", "zsh"}},
		{fishPath, []string{"completion", "fish"}},
	} {
		text, err := b.output(b.root, program, f.args...)
		if err != nil {
			return err
		}
		b.add(f.path, []byte(text))
	}
	page, err := os.ReadFile(filepath.Join(b.root, "docs", "reference", "configuration.md"))
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(b.ctx, "go", "run", markdownTool)
	cmd.Dir, cmd.Stderr = b.root, os.Stderr
	cmd.Stdin = strings.NewReader(manual(string(page), b.version.String()))
	text, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("%s: %w", markdownTool, err)
	}
	b.add(manualPath+"man5/zeoraid.conf.5", text)
	if err := b.addDocuments(); err != nil {
		return err
	}
	if b.libraries, err = b.linkedLibraries(); err != nil {
		return err
	}
	b.add(documentPath+licencesOfDeps, b.libraries.notices())
	return nil
}

// addDocuments adds the manual and the files that it needs. A link to any other file of the repository
// becomes text that names the file.
func (b *build) addDocuments() error {
	source := os.DirFS(b.root)
	names, err := fs.Glob(source, "docs/*/*")
	if err != nil {
		return err
	}
	names = append(names, "docs/README.md", "README.md", "CHANGELOG.md", "SECURITY.md",
		"internal/zeo/readahead/README.md", monitoring+"alerts.yml", monitoring+"dashboard.json", monitoring+"mail.sh")
	codeOrLink := regexp.MustCompile("(?s)```.*?```|`[^`]*`|" + `\[([^][]*)\]\(([^)#]+)[^)]*\)`)
	for _, name := range names {
		data, err := fs.ReadFile(source, name)
		if err != nil {
			return err
		}
		if path.Ext(name) == ".md" {
			data = codeOrLink.ReplaceAllFunc(data, func(found []byte) []byte {
				m := codeOrLink.FindSubmatch(found)
				target := path.Join(path.Dir(name), string(m[2]))
				if m[2] == nil || slices.Contains(names, target) {
					return found
				}
				if string(m[1]) == target {
					return fmt.Appendf(nil, "`%s` in the source", target)
				}
				return fmt.Appendf(nil, "%s (`%s` in the source)", m[1], target)
			})
		}
		b.add(documentPath+name, data)
		if path.Ext(name) == ".sh" {
			b.text[len(b.text)-1].mode = 0o755
		}
	}
	return nil
}

func (b *build) add(path string, data []byte) {
	b.text = append(b.text, file{path, data, 0o644})
}

// manual converts the configuration reference to the source of zeoraid.conf(5). Tables become
// lists, to fit a terminal, and links are replaced by their text. Between the term and its description,
// a table can have a column for the default, and then one that says "reload" or "restart".
func manual(page, version string) string {
	var out strings.Builder
	fmt.Fprintf(&out, "%% \"ZEORAID.CONF\" \"5\" \"\" \"zeoraid %s\" \"File Formats\"\n\n# NAME\n\n"+
		"zeoraid.conf - configuration of zeoraid serve\n\n# DESCRIPTION\n", version)
	_, page, _ = strings.Cut(page, "\n") // drop the title
	page = regexp.MustCompile(`\[([^]]*)\]\([^)]*\)`).ReplaceAllString(page, "$1")
	var before string
	for line := range strings.Lines(page) {
		row, isRow := strings.CutPrefix(strings.TrimSpace(line), "| ")
		switch {
		case isRow && !strings.HasPrefix(before, "|"): // a table header
		case strings.HasPrefix(row, "---"):
		case isRow:
			cells := strings.Split(strings.ReplaceAll(strings.TrimSuffix(row, "|"), `\|`, "\x00"), "|")
			term := strings.TrimSpace(cells[0])
			if len(cells) > 2 && strings.TrimSpace(cells[1]) != "" {
				term += " (default: " + strings.TrimSpace(cells[1]) + ")"
			}
			if len(cells) > 3 {
				term += ", applied by a " + strings.TrimSpace(cells[2])
			}
			fmt.Fprintf(&out, "%s\n: %s\n\n", term, strings.ReplaceAll(strings.TrimSpace(cells[len(cells)-1]), "\x00", "|"))
		default:
			out.WriteString(strings.Replace(line, "## ", "# ", 1))
		}
		before = line
	}
	out.WriteString("\n# SEE ALSO\n\nzeoraid(1), and the pages in /" + documentPath + "docs\n")
	return out.String()
}

// compressed returns data in gzip format, without a timestamp.
func compressed(data []byte) ([]byte, error) {
	var out bytes.Buffer
	w, err := gzip.NewWriterLevel(&out, gzip.BestCompression)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(data); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}
