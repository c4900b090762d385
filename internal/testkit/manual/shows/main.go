// Command shows lets a script check output against the manual, as package manual does for Go tests.
//
//	shows PAGE WORDS <OUTPUT
//
// It must run in the module's directory.
package main

import (
	"fmt"
	"io"
	"os"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
)

func main() {
	if len(os.Args) != 3 {
		fmt.Fprintln(os.Stderr, "usage: shows PAGE WORDS <OUTPUT")
		os.Exit(2)
	}
	if err := check(os.Args[1], os.Args[2]); err != nil {
		fmt.Fprintf(os.Stderr, "shows %s %q: %v\n", os.Args[1], os.Args[2], err)
		os.Exit(1)
	}
}

func check(page, words string) error {
	block, err := manual.Lookup(page, words)
	if err != nil {
		return err
	}
	output, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	return manual.Match(block.Output, string(output))
}
