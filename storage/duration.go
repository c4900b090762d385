package storage

import "time"

// Duration is a [time.Duration] in a status or a report. Its JSON form is the number of nanoseconds, also in
// encoding/json/v2, which refuses a time.Duration. Convert it with time.Duration(d).
type Duration time.Duration

// String formats d as [time.Duration.String] does.
func (d Duration) String() string { return time.Duration(d).String() }

// Seconds returns d as a number of seconds.
func (d Duration) Seconds() float64 { return time.Duration(d).Seconds() }
