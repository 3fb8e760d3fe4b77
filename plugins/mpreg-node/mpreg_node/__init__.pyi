"""The public names: `from mpreg_node import NAME`. Everything else may move in any release."""

from mpreg_node.api.authentication import Authentication as Authentication
from mpreg_node.api.catalog_cache import CachedService as CachedService
from mpreg_node.api.catalog_cache import CatalogCache as CatalogCache
from mpreg_node.api.catalog_cache import KnownNode as KnownNode
from mpreg_node.api.catalog_cache import addresses_of as addresses_of
from mpreg_node.api.catalog_cache import distance_key as distance_key
from mpreg_node.api.catalog_cache import is_live as is_live
from mpreg_node.api.event_ring import EventRing as EventRing
from mpreg_node.api.event_ring import event_json as event_json
from mpreg_node.api.instance_fetch import NodeLocation as NodeLocation
from mpreg_node.api.listeners import Listener as Listener
from mpreg_node.api.listeners import listening as listening
from mpreg_node.api.load_balancer import Attempt as Attempt
from mpreg_node.api.load_balancer import LoadBalancer as LoadBalancer
from mpreg_node.api.load_balancer import RouteWaiter as RouteWaiter
from mpreg_node.api.node import Node as Node
from mpreg_node.api.rpc import answering as answering
from mpreg_node.api.topology import registry_status as registry_status
from mpreg_node.api.topology import topology as topology
from mpreg_node.config.load import load_config as load_config
from mpreg_node.config.model import NodeConfig as NodeConfig
from mpreg_node.config.problems import ConfigProblems as ConfigProblems
from mpreg_node.features.requests.breakers import Result as Result
from mpreg_node.features.requests.picker import Pick as Pick
from mpreg_node.features.requests.picker import RouteState as RouteState
from mpreg_node.features.spec import Answer as Answer
from mpreg_node.features.spec import AnyFeatureSpec as AnyFeatureSpec
from mpreg_node.features.spec import FeatureAccess as FeatureAccess
from mpreg_node.features.spec import FeatureContext as FeatureContext
from mpreg_node.features.spec import FeatureSpec as FeatureSpec
from mpreg_node.kernel.context import CounterKey as CounterKey
from mpreg_node.kernel.feature import Channel as Channel
from mpreg_node.kernel.feature import Feature as Feature
from mpreg_node.kernel.feature import Usage as Usage
from mpreg_node.kernel.frames import member_in as member_in
from mpreg_node.kernel.frames import question_frame as question_frame
from mpreg_node.kernel.pool_stack import PoolStack as PoolStack
from mpreg_node.kernel.state import NodeState as NodeState
from mpreg_node.kernel.timers import Round as Round
from mpreg_node.kernel.timers import Timed as Timed
from mpreg_node.kernel.topics import Topic as Topic
from mpreg_node.security.certificates import certificates_of as certificates_of
from mpreg_node.security.tokens import tokens_of as tokens_of

__version__: str
