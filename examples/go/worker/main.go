// Prints the messages of the topic at TOPIC_URL as one of any number of workers of the group "billing".
package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"time"
)

var group = os.Getenv("TOPIC_URL") + "/consumer-groups/billing/"

// post repeats a request while the cluster is unavailable. After 409 the batch may come again.
func post(action string) []byte {
	for ; ; time.Sleep(time.Second) {
		request, err := http.NewRequest("POST", group+action, nil)
		if err != nil {
			log.Fatal(err)
		}
		request.Header.Set("Authorization", "Bearer "+os.Getenv("TOKEN"))
		answer, err := (&http.Client{Timeout: 40 * time.Second}).Do(request)
		if err != nil {
			log.Print(err)
			continue
		}
		body, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		if status := answer.StatusCode; err == nil && (status < 300 || status == 409) {
			return body
		} else if err == nil && status < 500 {
			log.Fatalf("%s: %d %s", action, status, body)
		}
	}
}

func main() {
	for {
		var batch struct {
			Receipt  string
			Messages []struct {
				Partition, Offset uint64
				Payload           string
				Base64            string `json:"payload_base64"`
			}
		}
		if err := json.Unmarshal(post("fetch?wait=20&lease=30"), &batch); err != nil {
			log.Fatal(err)
		}
		for _, message := range batch.Messages {
			fmt.Println(message.Partition, message.Offset, cmp.Or(message.Payload, message.Base64))
		}
		if batch.Receipt != "" {
			post("ack?receipt=" + batch.Receipt)
		}
	}
}
