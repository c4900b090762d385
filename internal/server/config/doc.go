// Package config parses, checks, compares and generates the server's configuration files. Package running opens what
// they describe.
//
// The public package config describes the syntax, and has aliases for the types of the sections. Their exported fields
// and methods are therefore public API, and what only the server needs of them is a function here. Config is not aliased.
//
//	syntax.go, section.go, datatype.go  the lines, sections and values of ZConfig
//	config.go, mirror.go, cluster.go    the types of the sections, and the table of a mirror's keys
//	load*.go, build*.go                 reading a file into those types
//	check*.go                           zeoraid check, and the checks of a running server
//	diff.go, layout.go                  what a reload changes, and what the hosts of a cluster agree on
//	generate*.go                        zeoraid init and zeoraid add
//	listen*.go, tls.go                  the listeners and credentials of the sections
package config
