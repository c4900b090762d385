// Package config reads the ZConfig files that ZEO servers use, and opens the storages, mirrors and listeners that
// they describe.
//
// [Load] reads a file, and [Check] also finds what would prevent a start. [Config.Open] opens the storages, and
// [Opened.Reload] applies an edited file to them. Server.ZEO returns the settings for package zeoserver, and
// Server.Listen opens its listeners; see [Server].
//
// The types of the sections are aliases. To list the fields and methods of one, run for example:
//
//	go doc github.com/zeoraid/raidstorage/internal/server/config.Mirror
//
// An existing ZEO server's file can be used as it is. The line syntax, %define, %include,
// $(ENVIRONMENT) and the datatypes follow ZConfig 4.3, and the sections follow ZEO 6.3 and ZODB 6.5.
// The sections <raidstorage>, <admin> and <cluster> are additions:
//
//	%import gocept.zeoraid
//	<zeo>
//	  address 127.0.0.1:8000
//	</zeo>
//	<raidstorage main>
//	  <zeoclient 1>
//	    server localhost:8100
//	  </zeoclient>
//	  <filestorage 2>
//	    path /disk2/Data.fs
//	    blob-dir /disk2/blobs
//	  </filestorage>
//	  state-dir /var/lib/zeoraid
//	</raidstorage>
//	<admin>
//	  address 127.0.0.1:8180
//	</admin>
//
// docs/reference/configuration.md lists their keys, the keys added to <zeo>, and the parts of ZEO's schema that
// are rejected. Settings that are accepted but have no effect are reported in [Config.Warnings].
package config
