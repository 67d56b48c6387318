// Sends the JSON lines of standard input to the topic at TOPIC_URL, keyed by "customer".
package main

import (
	"bufio"
	"io"
	"log"
	"net/http"
	"os"
	"strings"
	"time"
)

// send repeats a send while the cluster is unavailable. For a higher rate, pass many lines at once.
func send(body string) {
	url := os.Getenv("TOPIC_URL") + "/ingest?split=lines&key_field=/customer"
	for ; ; time.Sleep(time.Second) {
		request, err := http.NewRequest("POST", url, strings.NewReader(body))
		if err != nil {
			log.Fatal(err)
		}
		request.Header.Set("Authorization", "Bearer "+os.Getenv("TOKEN"))
		answer, err := (&http.Client{Timeout: 30 * time.Second}).Do(request)
		if err != nil {
			log.Print("retrying: ", err)
			continue
		}
		text, _ := io.ReadAll(answer.Body)
		answer.Body.Close()
		if answer.StatusCode == 200 {
			return
		} else if answer.StatusCode < 500 {
			log.Fatal(string(text))
		}
		log.Print("retrying: ", string(text))
	}
}

func main() {
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		send(lines.Text())
	}
	if lines.Err() != nil {
		log.Fatal(lines.Err())
	}
}
