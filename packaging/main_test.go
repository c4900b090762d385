package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestOnlySelectsKindsAndArchitectures(t *testing.T) {
	for only, want := range map[string]string{
		"":                "[archive deb wheel container] [amd64 arm64] <nil>",
		"wheel":           "[wheel] [amd64 arm64] <nil>",
		"arm64":           "[archive deb wheel container] [arm64] <nil>",
		"amd64,wheel,deb": "[deb wheel] [amd64] <nil>",
		"wheel,x86":       `"x86" is not one of`,
	} {
		if got := fmt.Sprint(selectTargets(only)); !strings.Contains(got, want) {
			t.Errorf("-only %q selects %s, want %s", only, got, want)
		}
	}
}
