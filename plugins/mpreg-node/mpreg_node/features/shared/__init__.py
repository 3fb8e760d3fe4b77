"""Building blocks of several features: replicated tables, gossiped notices, a journaled store and a bounded cache."""
