// Command robustness records and judges a history with etcd's robustness packages.
//
//	robustness record [flags] FOLDER ENDPOINT...   runs etcd's traffic until its standard input ends
//	robustness judge [flags] FOLDER                prints the verdict, and fails unless the history passes
//
// The caller makes the faults, and writes the requests of the Raft log to FOLDER/persisted.json in between.

//go:debug randseednop=0
package main

import (
	"fmt"
	"log"
	"os"

	"go.uber.org/zap"
)

func main() {
	commands := map[string]func(*zap.Logger, []string) error{"record": record, "judge": judge}
	if len(os.Args) < 3 || commands[os.Args[1]] == nil {
		log.Fatal("usage: robustness record|judge [flags] FOLDER [ENDPOINT...]")
	}
	logger := zap.Must(zap.NewDevelopment(zap.IncreaseLevel(zap.WarnLevel), zap.AddStacktrace(zap.FatalLevel)))
	if err := commands[os.Args[1]](logger, os.Args[2:]); err != nil {
		fmt.Println("failed:", err)
		os.Exit(1)
	}
}
