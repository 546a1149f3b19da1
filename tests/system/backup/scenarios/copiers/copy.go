// Copies a file through a temporary one, which it renames before it closes it.
package main

import (
	"os"
	"path/filepath"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	data, err := os.ReadFile(os.Args[1])
	check(err)
	file, err := os.CreateTemp(filepath.Dir(os.Args[2]), "")
	check(err)

	_, err = file.Write(data)
	check(err)
	check(file.Sync())
	check(os.Rename(file.Name(), os.Args[2]))
	check(file.Close())
}
