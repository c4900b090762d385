package main

import (
	"strings"
	"testing"
)

func TestAnUnknownLicenceStopsTheBuild(t *testing.T) {
	t.Parallel()
	const mit = "Permission is hereby granted,\nfree of charge"
	for _, files := range []map[string][]byte{
		{},
		{"NOTICE": []byte("Copyright 2020")},
		{"LICENSE": []byte(mit), "copied/COPYING": []byte("GNU GENERAL PUBLIC LICENSE")},
	} {
		if err := (&library{path: "example.org/m", files: files}).identify(); err == nil || !strings.Contains(err.Error(), "example.org/m") {
			t.Errorf("%q: got %v", files, err)
		}
	}
}
