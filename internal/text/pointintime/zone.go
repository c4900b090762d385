package pointintime

import (
	"encoding/binary"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"
)

// Local returns the local time zone. Unlike [time.Local], it understands a POSIX rule in TZ, such as
// JST-9, and returns an error instead of UTC if TZ is unknown.
func Local() (*time.Location, error) {
	tz := strings.TrimPrefix(os.Getenv("TZ"), ":")
	// Package time names the zone UTC if it could not load it. A system without /etc/localtime uses UTC.
	if time.Local.String() != "UTC" || tz == "" || strings.EqualFold(tz, "UTC") || tz == "/etc/localtime" {
		return time.Local, nil
	}
	if zone := posixZone(tz); zone != nil {
		return zone, nil
	}
	return nil, fmt.Errorf("unknown time zone %.60q in TZ; set TZ to a name such as Europe/Berlin, or to a POSIX rule such as CET-1CEST,M3.5.0,M10.5.0/3", tz)
}

// posixZone returns the zone that a POSIX rule describes, or nil if the rule is invalid. Package time
// evaluates such a rule only as the footer of a TZif file (RFC 8536).
func posixZone(rule string) *time.Location {
	// Package time would also accept Etc/GMT+15, and would read GMT+0100 as 100 hours.
	const name, offset = `([A-Za-z]{3,}|<[-+\w]+>)`, `[-+]?([01]?\d|2[0-4])(:\d\d?){0,2}`
	if !regexp.MustCompile(`^` + name + offset + `(` + name + `(` + offset + `)?(,.+)?)?$`).MatchString(rule) {
		return nil
	}
	// The file has no transitions and one unnamed type, which applies only if the rule is invalid.
	block := append([]byte("TZif2"), make([]byte, 15+4*4)...)
	block = binary.BigEndian.AppendUint32(block, 1) // types
	block = binary.BigEndian.AppendUint32(block, 1) // bytes of names
	block = append(block, make([]byte, 6+1)...)
	zone, err := time.LoadLocationFromTZData(rule, slices.Concat(block, block, []byte("\n"+rule+"\n")))
	if err != nil {
		return nil
	}
	if abbreviation, _ := time.Unix(0, 0).In(zone).Zone(); abbreviation == "" {
		return nil
	}
	return zone
}
