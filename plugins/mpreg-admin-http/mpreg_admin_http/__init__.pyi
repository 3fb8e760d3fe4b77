"""The public names: `from mpreg_admin_http import NAME`. Everything else may move in any release."""

from mpreg_admin_http.asgi.audit import Audit as Audit
from mpreg_admin_http.asgi.call import bearer_token as bearer_token
from mpreg_admin_http.asgi.call import check_encoding as check_encoding
from mpreg_admin_http.asgi.call import headers_of as headers_of
from mpreg_admin_http.asgi.call import read_body as read_body
from mpreg_admin_http.asgi.errors import HEADERS as HEADERS
from mpreg_admin_http.asgi.errors import STATUS_OF as STATUS_OF
from mpreg_admin_http.asgi.errors import HttpError as HttpError
from mpreg_admin_http.asgi.guard import host_name as host_name
from mpreg_admin_http.listener import HttpContext as HttpContext
from mpreg_admin_http.listener import HttpPort as HttpPort
from mpreg_admin_http.listener import check_http as check_http
from mpreg_admin_http.listener import encode_response as encode_response
from mpreg_admin_http.listener import http_port as http_port
from mpreg_admin_http.listener import respond_now as respond_now
from mpreg_admin_http.listener import serving_http as serving_http
from mpreg_admin_http.tags import CONSUL_META_PREFIX as CONSUL_META_PREFIX
from mpreg_admin_http.tags import CONSUL_PREFIX as CONSUL_PREFIX

__version__: str
