//go:build older

package main

import "github.com/twmb/franz-go/pkg/kgo"

func consumerProtocol() kgo.Opt { panic("this version has only the classic protocol") }
