//! Tests that wait until all others have ended. Tests start in the order of their names, so here
//! they keep no thread from the others meanwhile.

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn a_thousand_hostile_connections_change_neither_service_nor_memory() {
    crate::mesh::hostile::a_thousand_hostile_connections_change_neither_service_nor_memory().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn many_partitions_are_served_with_few_open_files() {
    crate::crash::limits::many_partitions_are_served_with_few_open_files().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: scripts/test-thorough"]
async fn a_crowd_does_not_keep_a_client_from_working() {
    crate::official_client::crowd::a_crowd_does_not_keep_a_client_from_working().await;
}
