"""The health check `mpreg-openai://`: a model server has loaded, and lists its models as OpenAI's API does."""

from contextlib import aclosing
from http import HTTPStatus

import msgspec

from mpreg_applications.http1 import Url
from mpreg_applications.network import Network, Trust
from mpreg_core import DECODE_ERRORS, MODEL_SCHEMES, HealthCheck, Polled

LIST_BYTES_MAX = 4 << 20


class Model(msgspec.Struct):
    """llama.cpp lists its further names as `aliases`."""

    id: str
    aliases: object = None

    @property
    def names(self) -> list[str]:
        aliases = self.aliases if isinstance(self.aliases, list) else []
        return [it for it in (self.id, *aliases) if it and isinstance(it, str)]


class ModelList(msgspec.Struct):
    """Ollama without a model has null as its `data`."""

    data: list[Model] | None


async def poll_models(network: Network, check: HealthCheck, trust: Trust) -> Polled:
    """Return the status, the output and the models. Raises one of `FAILED`, and `ValueError`.

    Some releases of llama.cpp list a model while they load it, and only `/health` tells. That path may cost a
    generation, as in SGLang, so it is asked only until the check passes.
    """

    async def get(url: str) -> tuple[int, bytes]:
        async with aclosing(await Url(url).connect(network, trust)) as connection:
            await connection.request_with("GET", check.headers, b"")
            return connection.status, await connection.read(LIST_BYTES_MAX)

    scheme, _, rest = check.address.rstrip("/").partition(":")
    base = f"{MODEL_SCHEMES[scheme]}:{rest}"
    status, body = await get(url := f"{base}/models")
    if status != HTTPStatus.OK:
        return "unhealthy", f"expected 200 from {url}, got {status}"
    if len(body) > LIST_BYTES_MAX:
        return "unhealthy", f"expected at most {LIST_BYTES_MAX} bytes from {url}"
    try:
        listed = msgspec.json.decode(body, type=ModelList).data or ()
    except DECODE_ERRORS as error:
        return "unhealthy", f"expected a list of models from {url}: {error}"
    models = sorted({name for it in listed for name in it.names})
    health = f"{base.removesuffix('/v1')}/health"
    if check.status != "healthy" and (await get(health))[0] == HTTPStatus.SERVICE_UNAVAILABLE:
        return "unhealthy", f"it is still loading: {health} responds with 503", models
    return "healthy", "passed", models
