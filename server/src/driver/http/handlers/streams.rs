//! Streams.

use std::sync::Arc;

use biplane_wire::ErrorCode;
use biplane_wire::request::{ClientRequest, CreateStream, OptionScope, UpdateStream};
use biplane_wire::response::{StreamDetails, StreamRecord};
use biplane_wire::v12::Resource;
use serde::Deserialize;

use super::options::{ENCRYPTION_KEY, OptionValue, OptionValues, Purpose};
use super::patch::old_update;
use super::{Served, decode, decode_present, name, options};
use crate::driver::http::Web;
use crate::driver::http::answer::Answer;
use crate::driver::http::call::{Call, Caller};
use crate::driver::http::shapes::StreamJson;

#[derive(Deserialize)]
struct NameBody {
    name: String,
    #[serde(default)]
    options: OptionValues,
    encryption_key: Option<OptionValue>,
}

impl Web {
    pub(super) async fn streams(&self, call: &Call, caller: &Caller) -> Served {
        let payload = self.read(call, caller, &ClientRequest::GetStreams).await?;
        let mut streams: Vec<StreamRecord<'_>> = decode(&payload)?;
        streams.sort_by_key(|stream| stream.id);
        let streams: Vec<_> = streams.into_iter().map(StreamJson::from).collect();
        Ok(Answer::json(&streams))
    }

    pub(super) async fn stream(&self, call: &Call, caller: &Caller) -> Served {
        let request = ClientRequest::GetStream(call.stream()?);
        let payload = self.read(call, caller, &request).await?;
        let mut stream: StreamDetails<'_> = decode_present(&payload)?;
        stream.topics.sort_by_key(|topic| topic.id);
        let nodes = self.identity.replica_count();
        Ok(Answer::json(&StreamJson::detailed(stream, nodes)))
    }

    pub(super) async fn create_stream(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let mut body: NameBody = call.json()?;
        if let Some(key) = body.encryption_key {
            body.options.0.insert(ENCRYPTION_KEY.to_owned(), key);
        }
        let block = body.options.block()?;
        let request = ClientRequest::CreateStream(CreateStream {
            name: name(&body.name, ErrorCode::InvalidStreamName)?,
            options: options(&block)?,
        });
        let explain = |refusal| {
            body.options
                .explain(OptionScope::Stream, Purpose::Creation, refusal)
        };
        let payload = self.write(call, caller, &request).await.map_err(explain)?;
        let stream: StreamDetails<'_> = decode(&payload)?;
        let nodes = self.identity.replica_count();
        Ok(Answer::json(&StreamJson::detailed(stream, nodes)))
    }

    pub(super) async fn update_stream(self: &Arc<Self>, call: &Call, caller: &Caller) -> Served {
        let stream = call.identifier(0)?;
        let Some(body) = old_update::<NameBody>(call)? else {
            return self.patch(call, caller, Resource::Stream(stream)).await;
        };
        let block = body.options.block()?;
        let request = ClientRequest::UpdateStream(UpdateStream {
            stream,
            name: name(&body.name, ErrorCode::InvalidStreamName)?,
            options: options(&block)?,
        });
        let explain = |refusal| {
            body.options
                .explain(OptionScope::Stream, Purpose::Update, refusal)
        };
        self.commit(call, caller, request).await.map_err(explain)
    }
}
