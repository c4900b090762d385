package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

// table prints rows in aligned columns. Cells may be untrusted text.
type table struct {
	columns []column
	rows    [][]string
}

// column describes a column of a table.
type column struct {
	title string
	right bool // aligned to the right, for numbers
	// On a narrow terminal, the cells of a column with cutStart or cutEnd are shortened at that end.
	// If that is not enough, optional columns are omitted, from right to left.
	cutStart, cutEnd, optional bool
}

const (
	columnGap = "  "
	// minCutWidth is the width below which a shortened cell is useless.
	minCutWidth = 16
)

func newTable(columns ...column) *table { return &table{columns: columns} }

// add appends a row with one cell for each column, formatted as by fmt.Sprint.
func (t *table) add(cells ...any) {
	row := make([]string, len(cells))
	for i, cell := range cells {
		row[i] = plaintext.Line(fmt.Sprint(cell))
	}
	t.rows = append(t.rows, row)
}

// print prints the table in at most width characters per line; 0 means no limit. If the table
// cannot fit, it prints one line per value.
func (t *table) print(w io.Writer, width int) {
	widths, ok := t.fit(width)
	if !ok {
		t.printList(w)
		return
	}
	titles := make([]string, len(t.columns))
	for i, c := range t.columns {
		titles[i] = c.title
	}
	for _, row := range append([][]string{titles}, t.rows...) {
		var line strings.Builder
		for i, c := range t.columns {
			if widths[i] == 0 {
				continue
			}
			cell := shorten(row[i], widths[i], c.cutStart)
			padding := strings.Repeat(" ", widths[i]-utf8.RuneCountInString(cell))
			if c.right {
				cell, padding = padding, cell
			}
			line.WriteString(cell + padding + columnGap)
		}
		fmt.Fprintln(w, strings.TrimRight(line.String(), " "))
	}
}

// fit returns the width of each column, which is 0 for an omitted one.
func (t *table) fit(width int) (widths []int, ok bool) {
	widths = make([]int, len(t.columns))
	over, spare := -width-len(columnGap), 0
	slack := func(i int) int {
		if c := t.columns[i]; c.cutStart || c.cutEnd {
			return max(widths[i]-minCutWidth, 0)
		}
		return 0
	}
	for i, c := range t.columns {
		widths[i] = len(c.title)
		for _, row := range t.rows {
			widths[i] = max(widths[i], utf8.RuneCountInString(row[i]))
		}
		over, spare = over+widths[i]+len(columnGap), spare+slack(i)
	}
	if width == 0 {
		return widths, true
	}
	for i, c := range slices.Backward(t.columns) {
		if c.optional && over > spare {
			over, spare, widths[i] = over-widths[i]-len(columnGap), spare-slack(i), 0
		}
	}
	if over > spare {
		return nil, false
	}
	for ; over > 0; over-- {
		widest := 0
		for i := range widths {
			if slack(i) > slack(widest) {
				widest = i
			}
		}
		widths[widest]--
	}
	return widths, true
}

func (t *table) printList(w io.Writer) {
	width := 0
	for _, c := range t.columns[1:] {
		width = max(width, len(c.title))
	}
	for i, row := range t.rows {
		if i > 0 {
			fmt.Fprintln(w)
		}
		fmt.Fprintln(w, row[0])
		for j, cell := range row[1:] {
			if cell != "" {
				fmt.Fprintf(w, "  %-*s  %s\n", width, strings.ToLower(t.columns[j+1].title), cell)
			}
		}
	}
}

// shorten cuts s to width at its end, or at its start, which suits paths and class names.
func shorten(s string, width int, atStart bool) string {
	const mark = "..."
	switch r := []rune(s); {
	case len(r) <= width:
		return s
	case atStart:
		return mark + string(r[len(r)-width+len(mark):])
	default:
		return string(r[:width-len(mark)]) + mark
	}
}
