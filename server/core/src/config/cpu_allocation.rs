//! `sharding.cpu_allocation` (chapter 09 section 4.4).

use std::ops::Range;

/// The CPUs that an operator asks for. Which of them exist is known only at the start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CpuAllocation {
    /// `numa:auto`.
    Auto,
    All,
    Count(usize),
    Range(Range<usize>),
    Numa {
        /// None means all.
        nodes: Vec<usize>,
        /// The number of cores on each NUMA node; 0 means all.
        cores: usize,
        /// One CPU of each physical core.
        no_ht: bool,
    },
}

impl CpuAllocation {
    /// # Errors
    /// A sentence that says what would be right.
    pub fn parse(text: &str) -> Result<Self, String> {
        Self::read(text).ok_or_else(|| {
            "must be \"all\", a number above 0, a range such as \"0..4\", \"numa:auto\" or \
             \"numa:nodes=0,1;cores=4;no_ht=true\""
                .to_owned()
        })
    }

    fn read(text: &str) -> Option<Self> {
        if let Some((start, end)) = text.split_once("..") {
            let range = start.parse().ok()?..end.parse().ok()?;
            return (!Range::is_empty(&range)).then_some(Self::Range(range));
        }
        match text.strip_prefix("numa:") {
            Some("auto") => Some(Self::Auto),
            Some(parameters) => Self::read_numa(parameters),
            None if text == "all" => Some(Self::All),
            None => text.parse().ok().filter(|it| *it > 0).map(Self::Count),
        }
    }

    fn read_numa(parameters: &str) -> Option<Self> {
        let (mut nodes, mut cores, mut no_ht) = (Vec::new(), 0, true);
        for parameter in parameters.split(';') {
            match parameter.split_once('=')? {
                ("nodes", list) => {
                    let numbers = list.split(',').map(|it| it.parse().ok());
                    nodes = numbers.collect::<Option<_>>()?;
                }
                ("cores", count) => cores = count.parse().ok()?,
                ("no_ht", flag) => no_ht = flag.parse().ok()?,
                _ => return None,
            }
        }
        Some(Self::Numa {
            nodes,
            cores,
            no_ht,
        })
    }
}
